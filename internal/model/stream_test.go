package model

import (
	"fmt"
	"testing"
)

func TestEveryStreamHasItsOwnTargetOnANode(t *testing.T) {
	var all []*ProxyConfig
	for n := range maxStreamClasses {
		c := &ProxyConfig{Class: fmt.Sprint("class", n)}
		for k := range MaxStreams {
			c.Streams = append(c.Streams, Stream{Protocol: TCP, Port: uint16(22 + 50*k)})
		}
		all = append(all, c)
	}
	seen := map[uint16]bool{}
	for _, c := range all {
		for _, s := range c.Streams {
			at := StreamTargetPort(all, c.Class, s, false)
			if at < FirstStreamTargetPort || at > LastStreamTargetPort || IsGatewayTargetPort(int(at)) || seen[at] {
				t.Fatalf("%s of %s has target %d", s.Name(), c.Class, at)
			}
			seen[at] = true
		}
	}
}

func TestStreamTargetsAreStable(t *testing.T) {
	ssh := Stream{Protocol: TCP, Port: 22}
	alone := []*ProxyConfig{{Class: "nginx", Streams: []Stream{ssh}}}
	more := []*ProxyConfig{{Class: "nginx", Streams: []Stream{{Protocol: TCP, Port: 21}, ssh, {Protocol: UDP, Port: 22}}},
		{Class: "internal", Streams: []Stream{ssh}}}
	before, after := StreamTargetPort(alone, "nginx", ssh, false), StreamTargetPort(more, "nginx", ssh, false)
	if before != after {
		t.Errorf("other streams move the target from %d to %d", before, after)
	}
	if at := StreamTargetPort(nil, "nginx", ssh, true); at != 22 {
		t.Errorf("a pod listens at %d", at)
	}
}
