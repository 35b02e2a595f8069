//go:build linux

// Command prepare downloads and builds the guest of `make ci`, or with -all those of `make test-vm` too.
package main

import (
	"context"
	"flag"
	"log"

	"minato/test/kit/guest"
)

func main() {
	all := flag.Bool("all", false, "also build the guests of make test-vm")
	flag.Parse()
	systems := []guest.System{guest.Linux61}
	if *all {
		systems = append(systems, guest.Debian12, guest.Linux510, guest.Debian13, guest.Debian12Arm, guest.Engines,
			guest.Rootless)
	}
	for _, s := range systems {
		dir, err := s.Build(context.Background())
		if err != nil {
			log.Fatal(err)
		}
		log.Printf("guest %s is in %s", s.Name, dir)
	}
}
