// This HTTPS server accepts only the client whose SPIFFE ID is its second argument.
package main

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"os"

	"github.com/spiffe/go-spiffe/v2/spiffeid"
	"github.com/spiffe/go-spiffe/v2/spiffetls/tlsconfig"
	"github.com/spiffe/go-spiffe/v2/workloadapi"
)

func main() {
	if len(os.Args) != 3 {
		log.Fatal("expected two arguments: ADDRESS CLIENT_ID")
	}
	allowed := tlsconfig.AuthorizeID(spiffeid.RequireFromString(os.Args[2]))

	// The source waits for its first certificate, and then follows renewals and rotations.
	source, err := workloadapi.NewX509Source(context.Background())
	if err != nil {
		log.Fatal(err)
	}

	http.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintln(w, "hello", r.TLS.PeerCertificates[0].URIs[0])
	})
	server := http.Server{Addr: os.Args[1], TLSConfig: tlsconfig.MTLSServerConfig(source, source, allowed)}
	log.Fatal(server.ListenAndServeTLS("", ""))
}
