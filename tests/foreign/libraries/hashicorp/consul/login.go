package main

import (
	"os"
	"time"

	"carrack.test/hashicorp/check"
	"github.com/hashicorp/consul/api"
)

func createAuthMethod(name string) *api.ACLAuthMethod {
	config := api.OIDCAuthMethodConfig{
		JWTValidationPubKeys: []string{os.Getenv("PLATFORM_KEY")},
		ClaimMappings:        map[string]string{"name": "name"},
		ClockSkewLeeway:      time.Minute,
	}
	method := &api.ACLAuthMethod{Name: name, Type: "jwt", MaxTokenTTL: time.Hour, Config: config.RenderToConfig()}
	return result(acl.AuthMethodCreate(method, nil))
}

func authMethods() {
	created := createAuthMethod("edited")
	method := result(acl.AuthMethodRead(created.Name, nil))
	method.MaxTokenTTL = 90 * time.Minute
	check.Equal(result(acl.AuthMethodUpdate(method, nil)).Config, created.Config)
	check.Equal(result(acl.AuthMethodList(nil))[0].MaxTokenTTL, method.MaxTokenTTL)

	rule := &api.ACLBindingRule{AuthMethod: method.Name, BindType: api.BindingRuleBindTypeService, BindName: "web"}
	rule = result(acl.BindingRuleCreate(rule, nil))
	check.Equal(result(acl.BindingRuleRead(rule.ID, nil)), rule)

	rule.Selector = "value.name == web"
	updated := result(acl.BindingRuleUpdate(rule, nil))
	check.Equal(updated.Selector, rule.Selector)
	check.Equal(result(acl.BindingRuleList(method.Name, nil)), []*api.ACLBindingRule{updated})

	check.Must(acl.BindingRuleDelete(rule.ID, nil))
	check.Must(acl.AuthMethodDelete(method.Name, nil))
	check.Equal(len(result(acl.AuthMethodList(nil))), 0)
}

func logins() {
	method := createAuthMethod("platform")
	login := &api.ACLLoginParams{AuthMethod: method.Name, BearerToken: os.Getenv("PLATFORM_JWT"), Meta: map[string]string{"pod": "web-1"}}
	check.ErrorContains(failure(acl.Login(login, nil)), "403 (Permission denied")

	rule := result(acl.BindingRuleCreate(&api.ACLBindingRule{
		AuthMethod: method.Name,
		BindType:   api.BindingRuleBindTypeTemplatedPolicy,
		BindName:   api.ACLTemplatedPolicyServiceName,
		BindVars:   &api.ACLTemplatedPolicyVariables{Name: "${value.name}"},
	}, nil))
	result(acl.BindingRuleUpdate(rule, nil))

	token := result(acl.Login(login, nil))
	asToken := &api.QueryOptions{Token: token.SecretID}
	check.Equal(token.Description, `token created via login: {"pod":"web-1"}`)
	check.Equal(len(result(acl.TokenListFiltered(api.ACLTokenFilterOptions{AuthMethod: method.Name}, nil))), 1)
	verify(result(agent.ConnectCALeaf("web", asToken)), activeRoot())
	check.ErrorContains(failure(agent.ConnectCALeaf("db", asToken)), "403 (Permission denied")

	token.Description = "edited"
	check.Equal(result(acl.TokenUpdate(token, nil)).AuthMethod, method.Name)

	check.Must(acl.Logout(&api.WriteOptions{Token: token.SecretID}))
	check.ErrorContains(failure(acl.TokenReadSelf(asToken)), "403 (ACL not found)")
}
