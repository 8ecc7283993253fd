package main

import (
	"crypto/x509"
	"slices"
	"time"

	"carrack.test/hashicorp/check"
	"github.com/hashicorp/consul/api"
	"github.com/hashicorp/consul/api/watch"
)

func activeRoot() *api.CARoot {
	roots := result(connect.CARoots(nil)).Roots
	return roots[slices.IndexFunc(roots, func(root *api.CARoot) bool { return root.Active })]
}

func verify(leaf *api.LeafCert, root *api.CARoot) *x509.Certificate {
	certificate := check.Chain(leaf.CertPEM, leaf.PrivateKeyPEM, root.RootCertPEM)
	check.Equal(leaf.ServiceURI, certificate.URIs[0].String())
	check.Equal(leaf.ValidBefore, certificate.NotAfter)
	return certificate
}

func caConfiguration() {
	root := activeRoot()

	// Go encodes a time.Duration as a number of nanoseconds.
	for value, expected := range map[any]time.Duration{"48h": 48 * time.Hour, 24 * time.Hour: 24 * time.Hour} {
		config := result(connect.CAGetConfig(nil))
		config.Config["LeafCertTTL"] = value
		check.Must(connect.CASetConfig(config, nil))

		stored := result(connect.CAGetConfig(nil))
		check.Equal(check.Must(api.ParseConsulCAConfig(stored.Config)).LeafCertTTL, expected)
	}

	// `consul connect ca set-config` sends zero indexes for a file without them.
	check.Must(connect.CASetConfig(&api.CAConfig{Provider: "consul", Config: map[string]any{"LeafCertTTL": "72h"}}, nil))
	check.Equal(activeRoot().ID, root.ID)
}

// startWatch runs a watch plan until the process exits.
func startWatch[T any](parameters map[string]any) <-chan T {
	updates := make(chan T)
	plan := check.Must(watch.Parse(parameters))
	plan.HybridHandler = func(_ watch.BlockingParamVal, value any) { updates <- value.(T) }

	go func() { check.NoError(plan.RunWithClientAndHclog(client, nil)) }()
	return updates
}

func watchedRotation() {
	oldRoot := activeRoot()
	roots := startWatch[*api.CARootList](map[string]any{"type": "connect_roots"})
	leaves := startWatch[*api.LeafCert](map[string]any{"type": "connect_leaf", "service": "watched"})
	check.Equal(check.Receive(roots).ActiveRootID, oldRoot.ID)
	verify(check.Receive(leaves), oldRoot)

	config := result(connect.CAGetConfig(nil))
	config.Config["PrivateKeyType"] = "ec"
	config.Config["PrivateKeyBits"] = 384
	check.Must(connect.CASetConfig(config, nil))
	check.Eventually("the new root is active", func() bool { return check.Receive(roots).ActiveRootID != oldRoot.ID })

	renewed := check.Receive(leaves)
	verify(renewed, activeRoot())
	verify(renewed, oldRoot)
}
