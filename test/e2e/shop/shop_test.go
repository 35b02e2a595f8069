//go:build linux

package shop_test

import (
	"flag"
	"testing"

	"minato/test/kit/shop"
	"minato/test/kit/testenv"
	"minato/test/kit/world"
)

var hold = flag.Bool("hold", false, "check nothing, and keep the shop running until Ctrl+C")

func TestShop(t *testing.T) {
	testenv.SkipIfShort(t)
	w := world.Start(t, world.Config{Up: []string{"--nodes", "3"}, IPv4: "the Gateway requests an IPv4 address"})
	if r := w.Verb("image", "load", shop.BuildImage(t)); r.Err != nil {
		t.Fatalf("load the shop's image: %v\n%s", r.Err, r.Output())
	}

	c := shop.Cluster{
		World:       w,
		MinatoFlags: []string{"--name", w.Name, "--state-dir", w.StateDir},
		KillNode:    "minato node kill " + shop.VictimNode,
		StartNode:   "minato node start " + shop.VictimNode,
	}
	if *hold {
		shop.Hold(t, c)
		return
	}
	shop.Run(t, c)
}
