// Package check has the assertions that both commands share. A failed assertion panics, which fails its scenario.
package check

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"os"
	"runtime/debug"
	"strings"
	"time"
)

// Timeout bounds every wait for a condition.
const Timeout = time.Minute

// Main runs the scenarios that the command line names, and exits with status 1 if any of them fails.
func Main(scenarios map[string]func()) {
	status := 0
	for _, name := range os.Args[1:] {
		if !passes(name, scenarios[name]) {
			status = 1
		}
	}
	os.Exit(status)
}

func passes(name string, scenario func()) bool {
	defer func() {
		if failure := recover(); failure != nil {
			fmt.Fprintf(os.Stderr, "FAILED %s: %v\n%s\n", name, failure, debug.Stack())
		}
	}()

	scenario()
	return true
}

// NoError asserts that a call succeeded.
func NoError(err error) {
	if err != nil {
		panic(err)
	}
}

// Must returns the result of a call that must succeed.
func Must[T any](value T, err error) T {
	NoError(err)
	return value
}

// True asserts a condition.
func True(condition bool, failure string) {
	if !condition {
		panic(failure)
	}
}

// Equal compares the JSON encodings of two values, so that a failure shows the data behind pointers.
func Equal[T any](actual, expected T) {
	actualJSON := string(Must(json.Marshal(actual)))
	expectedJSON := string(Must(json.Marshal(expected)))
	True(actualJSON == expectedJSON, fmt.Sprintf("got %s, expected %s", actualJSON, expectedJSON))
}

// ErrorContains asserts that a call failed with a message that contains the phrase.
func ErrorContains(err error, phrase string) {
	True(err != nil && strings.Contains(err.Error(), phrase), fmt.Sprintf("got error %v, expected %q", err, phrase))
}

// Eventually polls until the condition holds.
func Eventually(description string, condition func() bool) {
	deadline := time.Now().Add(Timeout)
	for !condition() {
		True(time.Now().Before(deadline), "timed out waiting until "+description)
		time.Sleep(20 * time.Millisecond)
	}
}

// Receive waits for the channel's next value.
func Receive[T any](channel <-chan T) T {
	select {
	case value := <-channel:
		return value
	case <-time.After(Timeout):
		panic("timed out waiting for an update")
	}
}

// Chain asserts that a chain matches its key and that the roots verify it, and returns its leaf. All inputs are PEM.
func Chain(chain, key, roots string) *x509.Certificate {
	leaf := Must(tls.X509KeyPair([]byte(chain), []byte(key))).Leaf

	options := x509.VerifyOptions{Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool()}
	options.Roots.AppendCertsFromPEM([]byte(roots))
	options.Intermediates.AppendCertsFromPEM([]byte(chain))
	Must(leaf.Verify(options))

	return leaf
}
