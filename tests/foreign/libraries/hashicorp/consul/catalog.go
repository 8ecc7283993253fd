package main

import (
	"maps"
	"slices"
	"time"

	"carrack.test/hashicorp/check"
	"github.com/hashicorp/consul/api"
)

var (
	catalog = client.Catalog()
	health  = client.Health()
)

// withTTL returns a registration whose only check does not expire during a test.
func withTTL(name string) *api.AgentServiceRegistration {
	return &api.AgentServiceRegistration{Name: name, Port: 8080, Check: &api.AgentServiceCheck{TTL: "1h"}}
}

func instanceIDs(instances []*api.ServiceEntry) []string {
	ids := []string{}
	for _, instance := range instances {
		ids = append(ids, instance.Service.ID)
	}

	slices.Sort(ids)
	return ids
}

// waitForInstances waits until the catalog has exactly these instances of a service.
func waitForInstances(service string, ids ...string) {
	check.Eventually("the catalog has the expected instances of "+service, func() bool {
		return slices.Equal(instanceIDs(result(health.Service(service, "", false, nil))), ids)
	})
}

func sidecarRegistration() {
	const sidecarID = "shop-sidecar-proxy"
	upstreams := []api.Upstream{{DestinationType: api.UpstreamDestTypeService, DestinationName: "db", LocalBindPort: 9000}}
	registration := withTTL("shop")
	registration.Tags = []string{"v1"}
	registration.Connect = &api.AgentServiceConnect{
		SidecarService: &api.AgentServiceRegistration{Proxy: &api.AgentServiceConnectProxyConfig{Upstreams: upstreams}},
	}
	check.NoError(agent.ServiceRegisterOpts(registration, api.ServiceRegisterOpts{ReplaceExistingChecks: true}))

	sidecar := result(agent.Service(sidecarID, nil))
	check.Equal(sidecar.Kind, api.ServiceKindConnectProxy)
	check.Equal(sidecar.Port, 21000)
	check.Equal(sidecar.Tags, registration.Tags)
	check.Equal(sidecar.Proxy, &api.AgentServiceConnectProxyConfig{
		DestinationServiceName: "shop",
		DestinationServiceID:   "shop",
		LocalServiceAddress:    "127.0.0.1",
		LocalServicePort:       8080,
		Upstreams:              upstreams,
	})

	waitForInstances(sidecar.Service, sidecarID)
	check.Equal(instanceIDs(result(health.Connect("shop", "v1", false, nil))), []string{sidecarID})
	check.Equal(result(catalog.Connect("shop", "", nil))[0].ServiceProxy.DestinationServiceID, "shop")

	check.NoError(agent.ServiceDeregister("shop"))
	check.ErrorContains(failure(agent.Service(sidecarID, nil)), "404")
	waitForInstances(sidecar.Service)
}

func ttlUpdates() {
	const checkID = "service:worker"
	localCheck := func() *api.AgentCheck { return check.Must(agent.Checks())[checkID] }
	waitForStatus := func(status string) {
		check.Eventually("the instance's status is "+status, func() bool {
			checks := result(health.Checks("worker", nil))
			return len(checks) > 0 && checks.AggregatedStatus() == status
		})
	}

	check.NoError(agent.ServiceRegister(withTTL("worker")))
	check.Equal(localCheck().Status, api.HealthCritical)

	for _, status := range []string{api.HealthWarning, api.HealthCritical, api.HealthPassing} {
		check.NoError(agent.UpdateTTL(checkID, "from Go", status))
		check.Equal(localCheck().Status, status)
		waitForStatus(status)
	}

	check.NoError(agent.EnableServiceMaintenance("worker", "new disk"))
	waitForStatus(api.HealthMaint)
	check.NoError(agent.DisableServiceMaintenance("worker"))
	waitForStatus(api.HealthPassing)
}

func blockingHealthQueries() {
	const wait = 100 * time.Millisecond
	read := func(options *api.QueryOptions) ([]*api.ServiceEntry, *api.QueryMeta, error) {
		return health.Service("queue", "", false, options)
	}

	index := metadata(read(nil)).LastIndex
	start := time.Now()
	next := metadata(read(&api.QueryOptions{WaitIndex: index, WaitTime: wait})).LastIndex
	check.True(next > index || time.Since(start) >= wait, "the query for an unknown service did not block")

	check.NoError(agent.ServiceRegister(withTTL("queue")))
	waitForInstances("queue", "queue")
	index = metadata(read(nil)).LastIndex
	woken := make(chan uint64)
	go func() { woken <- metadata(read(&api.QueryOptions{WaitIndex: index})).LastIndex }()

	check.NoError(agent.ServiceDeregister("queue"))
	check.True(check.Receive(woken) > index, "the index did not advance when the last instance was removed")
}

func catalogFilters() {
	for _, zone := range []string{"a", "b"} {
		registration := withTTL("cache")
		registration.ID = "cache-" + zone
		registration.Tags = []string{"v1", zone}
		registration.Meta = map[string]string{"zone": zone}
		check.NoError(agent.ServiceRegister(registration))
	}
	waitForInstances("cache", "cache-a", "cache-b")

	for filter, expected := range map[string][]string{
		`Service.Meta.zone == "a"`:                   {"cache-a"},
		`"b" in Service.Tags`:                        {"cache-b"},
		`Node.Node == "n1" and Service.Port == 8080`: {"cache-a", "cache-b"},
		`Checks.CheckID == "service:cache-b"`:        {"cache-b"},
		`Service.Meta.missing == "a"`:                {},
	} {
		check.Equal(instanceIDs(result(health.Service("cache", "", false, &api.QueryOptions{Filter: filter}))), expected)
	}
	check.ErrorContains(failure(health.Service("cache", "", false, &api.QueryOptions{Filter: "Color == red"})), "Color")

	tagged := result(health.ServiceMultipleTags("cache", []string{"v1", "b"}, false, &api.QueryOptions{UseCache: true}))
	check.Equal(instanceIDs(tagged), []string{"cache-b"})

	local := check.Must(agent.ServicesWithFilter(`Meta.zone == "a"`))
	check.Equal(slices.Collect(maps.Keys(local)), []string{"cache-a"})

	inZone := &api.QueryOptions{Filter: `ServiceMeta.zone == "b"`, AllowStale: true}
	check.Equal(result(catalog.Service("cache", "", inZone))[0].ServiceID, "cache-b")
	check.Equal(result(catalog.Nodes(&api.QueryOptions{Filter: `Node == "n1"`}))[0].Address, "127.0.0.1")
	check.Equal(result(catalog.Node("n1", nil)).Services["cache-a"].Meta["zone"], "a")
}

func catalogWatches() {
	services := startWatch[map[string][]string](map[string]any{"type": "services"})
	passing := startWatch[[]*api.ServiceEntry](map[string]any{"type": "service", "service": "mail", "passingonly": true})
	check.Equal(len(check.Receive(passing)), 0)

	registration := withTTL("mail")
	registration.Check.Status = api.HealthPassing
	check.NoError(agent.ServiceRegister(registration))
	check.Eventually("the service is listed", func() bool { return check.Receive(services)["mail"] != nil })
	check.Equal(instanceIDs(check.Receive(passing)), []string{"mail"})

	// This plan blocks on a content hash instead of an index.
	definitions := startWatch[*api.AgentService](map[string]any{"type": "agent_service", "service_id": "mail"})
	check.Equal(check.Receive(definitions).Port, 8080)
	registration.Port = 8081
	check.NoError(agent.ServiceRegister(registration))
	check.Equal(check.Receive(definitions).Port, 8081)

	check.NoError(agent.FailTTL("service:mail", ""))
	check.Eventually("no instance is passing", func() bool { return len(check.Receive(passing)) == 0 })
}

func preparedQueries() {
	registration := withTTL("search")
	registration.Check.Status = api.HealthWarning
	registration.Tags = []string{"v1"}
	check.NoError(agent.ServiceRegister(registration))
	waitForInstances("search", "search")

	queries := client.PreparedQuery()
	id := result(queries.Create(&api.PreparedQueryDefinition{Name: "nearest", Service: api.ServiceQuery{Service: "search"}}, nil))
	check.Equal(result(queries.Execute("nearest", nil)).Nodes[0].Service.ID, "search")

	definition := result(queries.Get(id, nil))[0]
	definition.Service.OnlyPassing = true
	check.Must(queries.Update(definition, nil))
	check.Equal(result(queries.List(nil)), []*api.PreparedQueryDefinition{definition})
	check.Equal(len(result(queries.Execute(id, nil)).Nodes), 0)

	for tag, instances := range map[string]int{"v1": 1, "v2": 0} {
		tagged := &api.PreparedQueryDefinition{Service: api.ServiceQuery{Service: "search", Tags: []string{tag}}}
		taggedID := result(queries.Create(tagged, nil))
		check.Equal(len(result(queries.Execute(taggedID, nil)).Nodes), instances)
	}

	byRack := api.ServiceQuery{Service: "search", NodeMeta: map[string]string{"rack": "a"}}
	check.ErrorContains(failure(queries.Create(&api.PreparedQueryDefinition{Service: byRack}, nil)), "Service.NodeMeta")

	// Terraform's provider detects a deleted query by this text.
	check.Must(queries.Delete(id, nil))
	check.ErrorContains(failure(queries.Get(id, nil)), "not found")
}
