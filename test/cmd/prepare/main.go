//go:build linux

// Command prepare downloads and builds what the tests of `make ci` need, so that they need no network: the pods' images,
// Prometheus and a guest. With -all, it also builds the other guests of `make test-vm`.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"

	"minato/test/kit/guest"
	"minato/test/kit/prometheus"
	"minato/test/kit/recipe"
)

func main() {
	all := flag.Bool("all", false, "also build the guests of make test-vm")
	flag.Parse()

	systems := []guest.System{guest.Linux61}
	if *all {
		systems = append(systems, guest.Debian12, guest.Linux510, guest.Debian13, guest.Debian12Arm, guest.Engines,
			guest.Rootless)
	}
	if err := prepare(context.Background(), systems); err != nil {
		log.Fatal(err)
	}
}

func prepare(ctx context.Context, systems []guest.System) error {
	cache, err := recipe.Cache()
	if err != nil {
		return err
	}
	if _, err := recipe.Tars(ctx, cache, recipe.Names()...); err != nil {
		return fmt.Errorf("build the pods' images: %w", err)
	}

	if _, err := prometheus.Download(ctx); err != nil {
		return fmt.Errorf("download Prometheus: %w", err)
	}

	for _, s := range systems {
		if _, err := s.Build(ctx); err != nil {
			return fmt.Errorf("build the guest %s: %w", s.Name, err)
		}
	}
	return nil
}
