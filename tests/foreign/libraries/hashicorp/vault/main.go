// Command vault runs scenarios with the Go client of Vault, which it configures from the VAULT_* variables.
// PLATFORM_JWT logs in as the service "web", which has the names web.internal and 10.0.0.7.
package main

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"io"
	"os"
	"time"

	"carrack.test/hashicorp/check"
	"github.com/hashicorp/vault/api"
)

var client = check.Must(api.NewClient(api.DefaultConfig()))

func main() {
	check.Main(map[string]func(){
		"health":  health,
		"issue":   issue,
		"sign":    sign,
		"renewal": renewal,
		"denials": denials,
	})
}

// logIn replaces the client's token. The request carries the previous token, even if that was revoked.
func logIn() *api.Secret {
	request := map[string]any{"role": "web", "jwt": os.Getenv("PLATFORM_JWT")}
	login := check.Must(client.Logical().Write("auth/platform/login", request))
	client.SetToken(check.Must(login.TokenID()))
	return login
}

func roots() string {
	return check.Must(client.Logical().Read("pki/cert/ca")).Data["certificate"].(string)
}

func verify(response *api.Secret, key string) *x509.Certificate {
	chain := response.Data["certificate"].(string)
	for _, issuer := range response.Data["ca_chain"].([]any) {
		chain += "\n" + issuer.(string)
	}

	leaf := check.Chain(chain, key, roots())
	check.NoError(leaf.VerifyHostname("web.internal"))
	check.Equal(leaf.URIs[0].Path, "/ns/default/dc/dc1/svc/web")
	check.Equal(check.Must(response.Data["expiration"].(json.Number).Int64()), leaf.NotAfter.Unix())
	return leaf
}

func health() {
	status := check.Must(client.Sys().Health())
	check.True(status.Initialized && !status.Sealed && !status.Standby, "the server is not active")

	response := check.Must(client.Logical().ReadRaw("pki/ca/pem"))
	defer response.Body.Close()
	check.Equal(string(check.Must(io.ReadAll(response.Body))), roots()+"\n")
}

func issue() {
	logIn()

	for _, request := range []map[string]any{
		nil,
		{"common_name": "web.internal", "ttl": 3600, "private_key_format": "pkcs8"},
		{"alt_names": "web.internal", "ip_sans": []string{"10.0.0.7"}, "ttl": "1d", "format": "pem_bundle"},
	} {
		response := check.Must(client.Logical().Write("pki/issue/web", request))
		verify(response, response.Data["private_key"].(string))
	}
}

func sign() {
	logIn()
	key := check.Must(rsa.GenerateKey(rand.Reader, 2048))
	template := &x509.CertificateRequest{Subject: pkix.Name{CommonName: "web.internal"}}
	csr := check.Must(x509.CreateCertificateRequest(rand.Reader, template, key))

	request := map[string]any{"csr": encode("CERTIFICATE REQUEST", csr), "ttl": time.Hour.String()}
	response := check.Must(client.Logical().Write("pki/sign/web", request))

	leaf := verify(response, encode("RSA PRIVATE KEY", x509.MarshalPKCS1PrivateKey(key)))
	check.Equal(time.Until(leaf.NotAfter).Round(time.Hour), time.Hour)
}

func encode(label string, der []byte) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: label, Bytes: der}))
}

// renewal checks that a client learns that it must log in again, because tokens are not renewable.
func renewal() {
	login := logIn()
	for _, token := range []*api.Secret{login, check.Must(client.Auth().Token().LookupSelf())} {
		check.Equal(check.Must(token.TokenIsRenewable()), false)
		check.Equal(check.Must(token.TokenPolicies()), []string{"web"})
		check.Equal(check.Must(token.TokenTTL()).Round(time.Hour), time.Hour)
	}

	input := &api.LifetimeWatcherInput{Secret: login, RenewBehavior: api.RenewBehaviorErrorOnErrors}
	watcher := check.Must(client.NewLifetimeWatcher(input))
	go watcher.Start()
	check.ErrorContains(check.Receive(watcher.DoneCh()), "not renewable")

	_, err := client.Auth().Token().RenewSelf(3600)
	check.ErrorContains(err, "Code: 501")
}

// denials checks the phrases that Vault's clients match to decide whether to log in again.
func denials() {
	logIn()
	_, err := client.Logical().Write("pki/issue/db", nil)
	check.ErrorContains(err, "permission denied")

	check.NoError(client.Auth().Token().RevokeSelf(""))
	_, err = client.Logical().Write("pki/issue/web", nil)
	check.ErrorContains(err, "permission denied")
	check.ErrorContains(err, "invalid token")

	logIn()
	check.Must(client.Logical().Write("pki/issue/web", nil))
}
