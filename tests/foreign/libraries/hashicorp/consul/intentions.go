package main

import (
	"carrack.test/hashicorp/check"
	"github.com/hashicorp/consul/api"
)

func allow(source, destination string) *api.Intention {
	return &api.Intention{SourceName: source, DestinationName: destination, Action: api.IntentionActionAllow}
}

func isAllowed(source, destination string) bool {
	query := &api.IntentionCheck{Source: source, Destination: destination, SourceType: api.IntentionSourceConsul}
	return result(connect.IntentionCheck(query, nil))
}

func readEntry(name string) *api.ServiceIntentionsConfigEntry {
	return result(entries.Get(api.ServiceIntentions, name, nil)).(*api.ServiceIntentionsConfigEntry)
}

func intentionsByID() {
	id := result(connect.IntentionCreate(allow("web", "legacy"), nil))
	check.Equal(isAllowed("web", "legacy"), true)

	intention := result(connect.IntentionGet(id, nil))
	intention.Action = api.IntentionActionDeny
	intention.Meta = map[string]string{"ticket": "7"}
	check.Must(connect.IntentionUpdate(intention, nil))
	check.Equal(result(connect.IntentionGetExact("web", "legacy", nil)).Meta, intention.Meta)
	check.Equal(isAllowed("web", "legacy"), false)

	check.Must(connect.IntentionDelete(id, nil))
	check.Equal(result(connect.IntentionGet(id, nil)), nil)

	result(connect.IntentionCreate(allow("api", "legacy"), nil))
	check.Equal(result(entries.Set(readEntry("legacy"), nil)), true)
	check.Equal(isAllowed("api", "legacy"), true)
}

func intentionsByName() {
	check.Must(connect.IntentionUpsert(allow("*", "cache"), nil))
	check.Must(connect.IntentionUpsert(allow("web", "cache"), nil))

	intention := result(connect.IntentionGetExact("web", "cache", nil))
	intention.Action = api.IntentionActionDeny
	check.Must(connect.IntentionUpsert(intention, nil))

	query := &api.IntentionMatch{By: api.IntentionMatchDestination, Names: []string{"cache", "missing"}}
	matches := result(connect.IntentionMatch(query, nil))["cache"]
	check.Equal(matches[0].String(), "web => cache (deny)")
	check.Equal(result(connect.Intentions(&api.QueryOptions{Filter: "DestinationName == cache"})), matches)

	check.Must(connect.IntentionDeleteExact("web", "cache", nil))
	check.Equal(isAllowed("web", "cache"), true)
}

func configEntries() {
	headers := []api.IntentionHTTPHeaderPermission{{Name: "x-team", Contains: "shop", IgnoreCase: true}}
	permissions := []*api.IntentionPermission{{
		Action: api.IntentionActionAllow,
		HTTP:   &api.IntentionHTTPPermission{PathPrefix: "/v1", Methods: []string{"GET"}, Header: headers},
	}}
	entry := &api.ServiceIntentionsConfigEntry{
		Kind:    api.ServiceIntentions,
		Name:    "orders",
		Meta:    map[string]string{"owner": "sales"},
		Sources: []*api.SourceIntention{{Name: "web", Permissions: permissions}},
	}
	check.Equal(result(entries.Set(entry, nil)), true)

	check.Equal(result(entries.Set(readEntry("orders"), nil)), true)
	check.Must(connect.IntentionUpsert(result(connect.IntentionGetExact("web", "orders", nil)), nil))
	check.Equal(readEntry("orders").Sources[0].Permissions, permissions)
	check.Equal(readEntry("orders").Meta, entry.Meta)

	filter := &api.QueryOptions{Filter: `Meta.owner == "sales"`}
	check.Equal(result(entries.List(api.ServiceIntentions, filter)), []api.ConfigEntry{readEntry("orders")})

	check.Must(entries.Delete(api.ServiceIntentions, "orders", nil))
	check.Equal(len(result(entries.List(api.ServiceIntentions, filter))), 0)
}

func configEntryCAS() {
	sources := []*api.SourceIntention{{Name: "web", Action: api.IntentionActionAllow}}
	entry := &api.ServiceIntentionsConfigEntry{Kind: api.ServiceIntentions, Name: "stock", Sources: sources}
	check.Equal(result(entries.CAS(entry, 0, nil)), true)
	check.Equal(result(entries.CAS(entry, 0, nil)), false)

	entry = readEntry("stock")
	entry.Sources[0].Action = api.IntentionActionDeny
	check.Equal(result(entries.CAS(entry, entry.ModifyIndex, nil)), true)
	check.Equal(result(entries.CAS(entry, entry.ModifyIndex, nil)), false)

	check.Equal(result(entries.DeleteCAS(entry.Kind, entry.Name, entry.ModifyIndex, nil)), false)
	check.Equal(result(entries.DeleteCAS(entry.Kind, entry.Name, readEntry("stock").ModifyIndex, nil)), true)
}

func authorize() {
	leaf := result(agent.ConnectCALeaf("web", nil))
	request := &api.AgentAuthorizeParams{Target: "db", ClientCertURI: leaf.ServiceURI, ClientCertSerial: leaf.SerialNumber}
	isAuthorized := func() bool { return check.Must(agent.ConnectAuthorize(request)).Authorized }
	check.Equal(isAuthorized(), false)

	check.Must(connect.IntentionUpsert(allow("web", "db"), nil))
	check.Eventually("the intention applies", isAuthorized)

	revocation := map[string]string{"SerialNumber": leaf.SerialNumber}
	check.Must(client.Raw().Write("/v1/carrack/revocation", revocation, nil, nil))
	check.Eventually("the revocation applies", func() bool { return !isAuthorized() })
}
