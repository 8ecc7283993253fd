package main

import (
	"os"
	"time"

	"carrack.test/hashicorp/check"
	"github.com/hashicorp/consul/api"
)

const unknownID = "5f423562-aca1-43c3-a121-cb0eb2ea1cd3"

func bootstrap() {
	secret := os.Getenv(api.HTTPTokenEnvName)
	check.Equal(result(acl.BootstrapWithToken(secret)).SecretID, secret)
	check.ErrorContains(failure(acl.Bootstrap()), "ACL bootstrap no longer allowed")
}

func createPolicy(name string) *api.ACLPolicy {
	return result(acl.PolicyCreate(&api.ACLPolicy{Name: name, Rules: `service "web" { policy = "write" }`}, nil))
}

func policies() {
	created := createPolicy("original")
	policy := result(acl.PolicyRead(created.ID, nil))
	check.Equal(policy.Rules, created.Rules)

	policy.Name = "renamed"
	policy.Datacenters = []string{"dc1"}
	updated := result(acl.PolicyUpdate(policy, nil))
	check.Equal(updated.Datacenters, policy.Datacenters)
	check.Equal(result(acl.PolicyReadByName("renamed", nil)).Hash, updated.Hash)
	check.Equal(len(result(acl.PolicyList(&api.QueryOptions{Filter: `Name == "renamed"`}))), 1)

	duplicate := failure(acl.PolicyCreate(&api.ACLPolicy{Name: "renamed"}, nil))
	check.ErrorContains(duplicate, `Invalid Policy: A Policy with Name "renamed" already exists`)

	check.Must(acl.PolicyDelete(policy.ID, nil))
	check.Equal(result(acl.PolicyReadByName("renamed", nil)), nil)
	check.Equal(result(acl.PolicyReadByName("builtin/global-read-only", nil)).Name, "builtin/global-read-only")
}

func roles() {
	policy := createPolicy("of-role")
	created := result(acl.RoleCreate(&api.ACLRole{Name: "deployer", Policies: []*api.ACLLink{{Name: policy.Name}}}, nil))
	role := result(acl.RoleRead(created.ID, nil))
	check.Equal(role.Policies, []*api.ACLLink{{ID: policy.ID, Name: policy.Name}})

	role.NodeIdentities = []*api.ACLNodeIdentity{{NodeName: "n1", Datacenter: "dc1"}}
	updated := result(acl.RoleUpdate(role, nil))
	check.Equal(updated.NodeIdentities, role.NodeIdentities)
	check.Equal(result(acl.RoleReadByName(role.Name, nil)).Hash, updated.Hash)
	check.Equal(result(acl.RoleList(nil))[0].Hash, updated.Hash)

	token := result(acl.TokenCreate(&api.ACLToken{Roles: []*api.ACLLink{{ID: role.ID}}}, nil))
	check.Equal(result(acl.TokenReadExpanded(token.AccessorID, nil)).ExpandedPolicies[0].Rules, policy.Rules)
	check.Equal(len(result(acl.TokenListFiltered(api.ACLTokenFilterOptions{Role: role.ID}, nil))), 1)

	check.Must(acl.RoleDelete(role.ID, nil))
	check.Equal(result(acl.RoleRead(role.ID, nil)), nil)
}

func tokens() {
	identities := []*api.ACLServiceIdentity{{ServiceName: "billing", Datacenters: []string{"dc1"}}}
	created := result(acl.TokenCreate(&api.ACLToken{ServiceIdentities: identities, ExpirationTTL: time.Hour}, nil))
	asToken := &api.QueryOptions{Token: created.SecretID}
	check.Equal(created.ExpirationTime.Sub(created.CreateTime).Round(time.Minute), time.Hour)

	// Each response is a valid update, with or without the secret. The CLI appends links without deduplicating them.
	policy := createPolicy("of-token")
	for _, token := range []*api.ACLToken{created, result(acl.TokenRead(created.AccessorID, nil)), result(acl.TokenReadSelf(asToken))} {
		token.Policies = []*api.ACLLink{{ID: policy.ID}, {Name: policy.Name}}
		updated := result(acl.TokenUpdate(token, nil))
		check.Equal(len(updated.Policies), 1)
		check.Equal(updated.ExpirationTime, created.ExpirationTime)
	}

	check.Equal(result(acl.TokenClone(created.AccessorID, "clone", nil)).ServiceIdentities, identities)
	for _, filter := range []api.ACLTokenFilterOptions{{Policy: policy.ID}, {ServiceName: "billing"}} {
		check.Equal(len(result(acl.TokenListFiltered(filter, nil))), 2)
	}

	anonymous := result(acl.TokenRead("00000000-0000-0000-0000-000000000002", nil))
	check.Equal(result(acl.TokenUpdate(anonymous, nil)).Description, anonymous.Description)

	check.ErrorContains(failure(acl.TokenList(asToken)), "403 (Permission denied")
	check.Must(acl.TokenDelete(created.AccessorID, nil))
	check.ErrorContains(failure(acl.TokenReadSelf(asToken)), "403 (ACL not found)")
}

func templatedPolicies() {
	const name = api.ACLTemplatedPolicyServiceName
	check.Equal(*result(acl.TemplatedPolicyReadByName(name, nil)), result(acl.TemplatedPolicyList(nil))[name])

	template := &api.ACLTemplatedPolicy{TemplateName: name, TemplateVariables: &api.ACLTemplatedPolicyVariables{Name: "web"}}
	check.True(result(acl.TemplatedPolicyPreview(template, nil)).Rules != "", "the preview has no rules")

	templates := []*api.ACLTemplatedPolicy{template}
	token := result(acl.TokenCreate(&api.ACLToken{TemplatedPolicies: templates}, nil))
	check.Equal(result(acl.TokenUpdate(token, nil)).TemplatedPolicies, templates)
	check.Equal(result(agent.ConnectCALeaf("web", &api.QueryOptions{Token: token.SecretID})).Service, "web")
}

func missingObjects() {
	check.Equal(result(acl.RoleReadByName("missing", nil)), nil)
	check.Equal(result(acl.AuthMethodRead("missing", nil)), nil)
	check.Equal(result(acl.BindingRuleRead(unknownID, nil)), nil)
	check.Equal(result(client.Namespaces().Read("missing", nil)), nil)
	check.Equal(result(connect.IntentionGet(unknownID, nil)), nil)
	check.Equal(result(connect.IntentionGetExact("missing", "missing", nil)), nil)

	check.ErrorContains(failure(acl.TokenRead(unknownID, nil)), "ACL not found")
	check.ErrorContains(failure(acl.PolicyRead(unknownID, nil)), "ACL not found")
	check.ErrorContains(failure(entries.Get(api.ServiceIntentions, "missing", nil)), "404 (Config entry not found")
}

func namespaces() {
	result(client.Namespaces().Create(&api.Namespace{Name: "shop", Meta: map[string]string{"owner": "sales"}}, nil))
	namespace := result(client.Namespaces().Read("shop", nil))
	namespace.ACLs = &api.NamespaceACLConfig{PolicyDefaults: []api.ACLLink{{Name: createPolicy("of-namespace").Name}}}
	check.Equal(result(client.Namespaces().Update(namespace, nil)).Meta["owner"], "sales")
	check.Equal(len(result(client.Namespaces().List(nil))), 2)

	token := &api.ACLToken{Namespace: "shop", ServiceIdentities: []*api.ACLServiceIdentity{{ServiceName: "cart"}}}
	token = result(acl.TokenCreate(token, nil))
	check.Equal(result(acl.TokenUpdate(token, nil)).Namespace, "shop")

	leaf := result(agent.ConnectCALeaf("cart", &api.QueryOptions{Token: token.SecretID}))
	check.Equal(verify(leaf, activeRoot()).URIs[0].Path, "/ns/shop/dc/dc1/svc/cart")

	intention := &api.Intention{SourceNS: "default", SourceName: "web", DestinationNS: "shop", DestinationName: "cart", Action: "allow"}
	check.Must(connect.IntentionUpsert(intention, nil))
	entry := result(entries.Get(api.ServiceIntentions, "cart", &api.QueryOptions{Namespace: "shop"}))
	check.Equal(result(entries.Set(entry, nil)), true)
	check.Equal(isAllowed("default/web", "shop/cart"), true)

	check.Must(client.Namespaces().Delete("shop", nil))
}
