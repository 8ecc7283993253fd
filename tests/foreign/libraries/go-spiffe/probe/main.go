// Probe is a go-spiffe workload that a test controls. ../../spiffe.rs describes its arguments and commands.
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"strings"
	"time"

	"github.com/spiffe/go-spiffe/v2/logger"
	"github.com/spiffe/go-spiffe/v2/spiffeid"
	"github.com/spiffe/go-spiffe/v2/spiffetls/tlsconfig"
	"github.com/spiffe/go-spiffe/v2/svid/jwtsvid"
	"github.com/spiffe/go-spiffe/v2/workloadapi"
)

const timeout = time.Minute

type probe struct {
	client *workloadapi.Client
	x509   *workloadapi.X509Source
	jwt    *workloadapi.JWTSource
}

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	client := must(workloadapi.New(ctx, workloadapi.WithLogger(logger.Std)))
	p := probe{
		client: client,
		x509:   must(workloadapi.NewX509Source(ctx, workloadapi.WithClient(client))),
		jwt:    must(workloadapi.NewJWTSource(ctx, workloadapi.WithClient(client))),
	}

	go serve(must(tls.Listen("tcp", os.Args[1], tlsconfig.MTLSServerConfig(p.x509, p.x509, tlsconfig.AuthorizeAny()))))

	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		if result, err := p.run(strings.Fields(lines.Text())); err != nil {
			fmt.Printf("error %q\n", err)
		} else {
			fmt.Println("ok", result)
		}
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

// serve sends each client its own SPIFFE ID.
func serve(listener net.Listener) {
	for {
		connection := must(listener.Accept()).(*tls.Conn)
		if err := connection.Handshake(); err != nil {
			log.Print(err)
		} else {
			fmt.Fprint(connection, connection.ConnectionState().PeerCertificates[0].URIs[0])
		}
		connection.Close()
	}
}

func (p probe) run(words []string) (any, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()

	switch words[0] {
	case "issuer":
		return must(p.x509.GetX509SVID()).Certificates[1].SerialNumber, nil
	case "roots":
		bundle, err := p.x509.GetX509BundleForTrustDomain(spiffeid.RequireTrustDomainFromString(words[1]))
		if err != nil {
			return nil, err
		}
		return len(bundle.X509Authorities()), nil
	case "dial":
		return p.dial(words[1], spiffeid.RequireFromString(words[2]))
	case "jwt":
		svid, err := p.jwt.FetchJWTSVID(ctx, jwtsvid.Params{Audience: words[1]})
		if err != nil {
			return nil, err
		}
		return svid.Marshal(), nil
	case "validate":
		return subject(jwtsvid.ParseAndValidate(words[2], p.jwt, words[1:2]))
	case "validate-at-agent":
		return subject(p.client.ValidateJWTSVID(ctx, words[2], words[1]))
	default:
		return nil, fmt.Errorf("unknown command %s", words[0])
	}
}

func (p probe) dial(address string, server spiffeid.ID) (string, error) {
	config := tlsconfig.MTLSClientConfig(p.x509, p.x509, tlsconfig.AuthorizeID(server))
	connection, err := tls.DialWithDialer(&net.Dialer{Timeout: timeout}, "tcp", address, config)
	if err != nil {
		return "", err
	}
	defer connection.Close()

	response, err := io.ReadAll(connection)
	return string(response), err
}

func subject(svid *jwtsvid.SVID, err error) (string, error) {
	if err != nil {
		return "", err
	}
	return svid.ID.String(), nil
}
