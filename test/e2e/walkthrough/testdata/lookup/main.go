// Command lookup prints the addresses of each name as Go's own resolver finds them, one name a line.
package main

import (
	"context"
	"fmt"
	"net"
	"os"
	"strings"
)

func main() {
	resolver := net.Resolver{PreferGo: true}
	for _, name := range os.Args[1:] {
		addrs, _ := resolver.LookupHost(context.Background(), name) // a failure prints no address
		fmt.Println(name, strings.Join(addrs, " "))
	}
}
