// Command minato-cni is the CNI plugin of minato's pods. See package internal/cluster/cni/plugin.
package main

import (
	"fmt"
	"os"

	"minato/internal/cluster/cni/plugin"
	"minato/internal/sys/version"
)

func main() {
	if len(os.Args) == 2 && os.Args[1] == "--version" { // containerd passes no arguments
		fmt.Println(version.String(plugin.Name))
		return
	}
	os.Exit(plugin.Main(os.Args[0], os.Getenv, os.Stdin, os.Stdout))
}
