//go:build linux

package shop

import (
	"flag"
	"testing"

	"minato/test/world"
)

var hold = flag.Bool("hold", false, "check nothing, and keep the shop running until Ctrl+C")

func TestShop(t *testing.T) {
	w := world.Start(t, world.Config{Up: []string{"--nodes", "3"}, IPv4: "the Gateway requests an IPv4 address"})
	if r := w.Verb("image", "load", BuildImage(t)); r.Err != nil {
		t.Fatalf("load the shop's image: %v\n%s", r.Err, r.Output())
	}

	c := Cluster{
		World:       w,
		MinatoFlags: []string{"--name", w.Name, "--state-dir", w.StateDir},
		KillNode:    "minato node kill " + VictimNode,
		StartNode:   "minato node start " + VictimNode,
	}
	if *hold {
		Hold(t, c)
		return
	}
	Run(t, c)
}
