// Command kubectl-minato is a kubectl plugin with the minato commands that need only access to the API server. See
// package internal/cli/client.
package main

import (
	"os"

	"minato/internal/cli/client"
)

func main() { os.Exit(client.Main(os.Args[0], os.Args[1:])) }
