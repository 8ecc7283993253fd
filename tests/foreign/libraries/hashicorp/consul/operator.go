package main

import (
	"bytes"
	"io"
	"slices"

	"carrack.test/hashicorp/check"
	"github.com/hashicorp/consul/api"
)

func cluster() {
	server := check.Must(client.Operator().RaftGetConfiguration(&api.QueryOptions{AllowStale: true})).Servers[0]
	check.True(server.Leader && server.Voter && server.LastIndex > 0, "the only server is not the leader")
	check.Equal(check.Must(client.Status().Leader()), server.Address)
	check.Equal(check.Must(client.Status().Peers()), []string{server.Address})

	// `consul members` asks for all segments.
	for _, options := range []api.MembersOpts{{}, {Segment: api.AllSegments}, {WAN: true}} {
		check.Equal(check.Must(agent.MembersOpts(options))[0].IsConsulServer(), true)
	}

	datacenter := check.Must(client.Catalog().Datacenters())[0]
	check.Equal(check.Must(agent.Self())["Config"]["Datacenter"], any(datacenter))
	check.Equal(result(acl.Replication(nil)).Enabled, datacenter != "dc1")
	check.True(check.Must(agent.NodeName()) != "", "the node has no name")
	check.True(len(check.Must(agent.Metrics()).Gauges) > 0, "there are no gauges")
}

func snapshot() {
	policy := createPolicy("backed-up")
	stream := result(client.Snapshot().Save(nil))
	defer stream.Close()
	backup := check.Must(io.ReadAll(stream))

	check.Must(acl.PolicyDelete(policy.ID, nil))
	check.NoError(client.Snapshot().Restore(nil, bytes.NewReader(backup)))
	check.Equal(result(acl.PolicyRead(policy.ID, nil)).Rules, policy.Rules)
}

func leaderTransfer() {
	servers := check.Must(client.Operator().RaftGetConfiguration(nil)).Servers
	follower := servers[slices.IndexFunc(servers, func(server *api.RaftServer) bool { return !server.Leader })]

	check.Equal(check.Must(client.Operator().RaftLeaderTransfer(follower.ID, nil)).Success, true)
	check.Eventually("the follower leads", func() bool { return check.Must(client.Status().Leader()) == follower.Address })
}
