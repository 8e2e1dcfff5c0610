// Runs franz-go's in-memory schema registry and prints its URL. It requires the Authorization header in its argument,
// and ends when its standard input does.
package main

import (
	"fmt"
	"io"
	"os"

	"github.com/twmb/franz-go/pkg/sr/srfake"
)

func main() {
	registry := srfake.New(srfake.WithAuth(os.Args[1]))
	defer registry.Close()
	fmt.Println(registry.URL())
	io.Copy(io.Discard, os.Stdin)
}
