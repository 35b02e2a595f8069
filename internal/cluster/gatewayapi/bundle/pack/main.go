// Command pack writes the experimental CRDs of the Gateway API to the file that package bundle embeds. Only the
// experimental channel supports HTTPRoute retries.
package main

import (
	"log"
	"os"

	"minato/internal/cluster/gatewayapi/bundle"
)

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: pack FILE")
	}
	if err := pack(os.Args[1]); err != nil {
		log.Fatal(err)
	}
}

func pack(file string) error {
	dir, err := bundle.ChannelDir("experimental")
	if err != nil {
		return err
	}
	packed, err := bundle.Pack(dir)
	if err != nil {
		return err
	}

	if err := os.WriteFile(file+".new", packed, 0o644); err != nil {
		return err
	}
	return os.Rename(file+".new", file) // another build may be reading the file
}
