// Command consul runs scenarios with the Go client of Consul, which it configures from the CONSUL_* variables.
// Logins also need PLATFORM_KEY, a public key, and PLATFORM_JWT, a token whose claim "name" is "web".
package main

import (
	"carrack.test/hashicorp/check"
	"github.com/hashicorp/consul/api"
)

var (
	client  = check.Must(api.NewClient(api.DefaultConfig()))
	acl     = client.ACL()
	agent   = client.Agent()
	connect = client.Connect()
	entries = client.ConfigEntries()
)

func main() {
	check.Main(map[string]func(){
		"bootstrap":          bootstrap,
		"policies":           policies,
		"roles":              roles,
		"tokens":             tokens,
		"templated-policies": templatedPolicies,
		"missing-objects":    missingObjects,
		"namespaces":         namespaces,
		"auth-methods":       authMethods,
		"logins":             logins,
		"intentions-by-id":   intentionsByID,
		"intentions-by-name": intentionsByName,
		"config-entries":     configEntries,
		"config-entry-cas":   configEntryCAS,
		"authorize":          authorize,
		"query-options":      queryOptions,
		"blocking-queries":   blockingQueries,
		"ca-configuration":   caConfiguration,
		"watched-rotation":   watchedRotation,
		"cluster":            cluster,
		"snapshot":           snapshot,
		"leader-transfer":    leaderTransfer,
		"sidecar":            sidecarRegistration,
		"ttl-updates":        ttlUpdates,
		"blocking-health":    blockingHealthQueries,
		"catalog-filters":    catalogFilters,
		"catalog-watches":    catalogWatches,
		"prepared-queries":   preparedQueries,
	})
}

// result returns the value of a call that must succeed, without its metadata.
func result[T, Meta any](value T, _ Meta, err error) T {
	return check.Must(value, err)
}

// metadata returns the metadata of a call that must succeed.
func metadata[T, Meta any](_ T, meta Meta, err error) Meta {
	return check.Must(meta, err)
}

// failure returns only the error of a call.
func failure[T, Meta any](_ T, _ Meta, err error) error {
	return err
}
