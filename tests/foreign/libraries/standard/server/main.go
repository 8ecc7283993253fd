// Command server responds to each request with the path that Go's HTTP server has decoded.
package main

import (
	"fmt"
	"log"
	"net/http"
	"os"
)

func main() {
	handler := http.HandlerFunc(func(response http.ResponseWriter, request *http.Request) {
		fmt.Fprint(response, request.URL.Path)
	})

	log.Fatal(http.ListenAndServe(os.Args[1], handler))
}
