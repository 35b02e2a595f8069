package model

import (
	"fmt"
	"testing"
)

func TestEveryStreamHasItsOwnTargetOnANode(t *testing.T) {
	var all []*Controller
	for n := range streamBlocks {
		c := &Controller{Class: fmt.Sprint("class", n)}
		for k := range MaxStreams {
			c.Streams = append(c.Streams, Stream{Protocol: TCP, Port: uint16(22 + 50*k)})
		}
		all = append(all, c)
	}
	seen := map[uint16]bool{}
	for _, c := range all {
		for _, s := range c.Streams {
			at := StreamTarget(all, c.Class, s, false)
			if at < FirstStreamTarget || at > LastStreamTarget || IsTargetPort(int(at)) || seen[at] {
				t.Fatalf("%s of %s has target %d", s.Name(), c.Class, at)
			}
			seen[at] = true
		}
	}
}

func TestStreamTargetsAreStable(t *testing.T) {
	ssh := Stream{Protocol: TCP, Port: 22}
	alone := []*Controller{{Class: "nginx", Streams: []Stream{ssh}}}
	more := []*Controller{{Class: "nginx", Streams: []Stream{{Protocol: TCP, Port: 21}, ssh, {Protocol: UDP, Port: 22}}},
		{Class: "internal", Streams: []Stream{ssh}}}
	before, after := StreamTarget(alone, "nginx", ssh, false), StreamTarget(more, "nginx", ssh, false)
	if before != after {
		t.Errorf("other streams move the target from %d to %d", before, after)
	}
	if at := StreamTarget(nil, "nginx", ssh, true); at != 22 {
		t.Errorf("a pod listens at %d", at)
	}
}
