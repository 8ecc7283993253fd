package main

import (
	"time"

	"carrack.test/hashicorp/check"
	"github.com/hashicorp/consul/api"
)

type query func(*api.QueryOptions) *api.QueryMeta

// queries has a read of each table that supports blocking queries.
var queries = map[string]query{
	"roots":         func(q *api.QueryOptions) *api.QueryMeta { return metadata(connect.CARoots(q)) },
	"agent roots":   func(q *api.QueryOptions) *api.QueryMeta { return metadata(agent.ConnectCARoots(q)) },
	"leaf":          func(q *api.QueryOptions) *api.QueryMeta { return metadata(agent.ConnectCALeaf("idle", q)) },
	"intentions":    func(q *api.QueryOptions) *api.QueryMeta { return metadata(connect.Intentions(q)) },
	"entries":       func(q *api.QueryOptions) *api.QueryMeta { return metadata(entries.List(api.ServiceIntentions, q)) },
	"tokens":        func(q *api.QueryOptions) *api.QueryMeta { return metadata(acl.TokenList(q)) },
	"policies":      func(q *api.QueryOptions) *api.QueryMeta { return metadata(acl.PolicyList(q)) },
	"roles":         func(q *api.QueryOptions) *api.QueryMeta { return metadata(acl.RoleList(q)) },
	"auth methods":  func(q *api.QueryOptions) *api.QueryMeta { return metadata(acl.AuthMethodList(q)) },
	"binding rules": func(q *api.QueryOptions) *api.QueryMeta { return metadata(acl.BindingRuleList("", q)) },
	"namespaces":    func(q *api.QueryOptions) *api.QueryMeta { return metadata(client.Namespaces().List(q)) },
	"missing intention": func(q *api.QueryOptions) *api.QueryMeta {
		return metadata(connect.IntentionGetExact("web", "queue", q))
	},
	"missing role": func(q *api.QueryOptions) *api.QueryMeta { return metadata(acl.RoleReadByName("missing", q)) },
}

func queryOptions() {
	for name, read := range queries {
		for _, options := range []api.QueryOptions{
			{AllowStale: true},
			{RequireConsistent: true},
			{UseCache: true, MaxAge: time.Minute, StaleIfError: time.Hour},
			{Datacenter: "dc1", Namespace: "default", Partition: "default"},
		} {
			check.True(read(&options).LastIndex > 0, name+" has no index")
		}
	}
}

func blockingQueries() {
	const wait = 100 * time.Millisecond
	for name, read := range queries {
		index := read(nil).LastIndex
		start := time.Now()
		next := read(&api.QueryOptions{WaitIndex: index, WaitTime: wait}).LastIndex
		check.True(next > index || time.Since(start) >= wait, name+" did not block")
	}

	read := queries["missing intention"]
	index := read(nil).LastIndex
	woken := make(chan uint64)
	go func() { woken <- read(&api.QueryOptions{WaitIndex: index}).LastIndex }()

	check.Must(connect.IntentionUpsert(allow("web", "queue"), nil))
	check.True(check.Receive(woken) > index, "the index did not advance")
}
