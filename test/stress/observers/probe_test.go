//go:build linux

package observers_test

import (
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"minato/internal/sys/netns"
	"minato/test/kit/apiservertest"
	"minato/test/kit/netnstest"
)

// announcers asks for every VIP by ARP, and returns the nodes that answer within a second.
func (c *cluster) announcers() map[string][]*node {
	var vips []string
	for i := range numVIPs {
		vips = append(vips, vip(i))
	}

	answers := map[string][]*node{}
	for addr, macs := range c.lan.AskARP(lanAddr, vips, time.Second) {
		for i, n := range c.nodes {
			if slices.Contains(macs, nodeMAC(i).String()) {
				answers[addr] = append(answers[addr], n)
			}
		}
	}
	return answers
}

// awaitOneAnnouncer waits until exactly one node answers for each VIP, and returns that node by VIP.
func (c *cluster) awaitOneAnnouncer() map[string]*node {
	c.t.Helper()
	owners := map[string]*node{}
	apiservertest.Eventually(c.t, func(context.Context) string {
		answers := c.announcers()
		for i := range numVIPs {
			if len(answers[vip(i)]) != 1 {
				return fmt.Sprintf("%s has %d announcers", vip(i), len(answers[vip(i)]))
			}
			owners[vip(i)] = answers[vip(i)][0]
		}
		return ""
	})
	return owners
}

// awaitOwners waits until the VIPs have exactly the given announcers.
func (c *cluster) awaitOwners(want map[string]*node) {
	c.t.Helper()
	apiservertest.Eventually(c.t, func(context.Context) string {
		if !maps.Equal(c.awaitOneAnnouncer(), want) {
			return "some VIPs have other announcers than at the start"
		}
		return ""
	})
}

func names(nodes []*node) (names []string) {
	for _, n := range nodes {
		names = append(names, n.name)
	}
	slices.Sort(names)
	return names
}

// awaitListed waits until the Lease lists exactly the nodes.
func (c *cluster) awaitListed(nodes ...*node) {
	c.t.Helper()
	apiservertest.Eventually(c.t, func(context.Context) string {
		c.mu.Lock()
		defer c.mu.Unlock()
		if !slices.Equal(c.listed, names(nodes)) {
			return fmt.Sprintf("the Lease lists %v, want %v", c.listed, names(nodes))
		}
		return ""
	})
}

// wantOnlyAccused ends a step, in which the Lease may have listed only the given nodes.
func (c *cluster) wantOnlyAccused(step string, nodes ...*node) {
	c.t.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()

	for _, n := range nodes {
		delete(c.everListed, n.name)
	}
	if len(c.everListed) > 0 {
		c.t.Errorf("%s: false verdicts on %v", step, slices.Sorted(maps.Keys(c.everListed)))
	}

	c.t.Logf("%s: %d false verdicts, %d writes of the Lease", step, len(c.everListed), c.leaseWrites)
	clear(c.everListed)
	c.leaseWrites = 0
}

// timeUntilServed opens a connection to one of the addresses every 20 ms, until none has failed for three seconds. It
// returns when the last failed one was opened. A connection that needs a second SYN counts as failed.
func (c *cluster) timeUntilServed(start time.Time, from netns.NS, addrs ...string) time.Duration {
	var mu sync.Mutex
	var running sync.WaitGroup
	lastFailure := start

	for i := 0; ; i++ {
		mu.Lock()
		served := time.Since(lastFailure) > 3*time.Second+netnstest.ShortTimeout
		mu.Unlock()
		if served {
			break
		}
		if time.Since(start) > apiservertest.Timeout {
			c.t.Errorf("connections to %v still fail", addrs)
			break
		}

		running.Go(func() {
			openedAt := time.Now()
			_, err := netnstest.EchoWithShortTimeout(from, "tcp", addrs[i%len(addrs)]+":80")

			mu.Lock()
			defer mu.Unlock()
			if failed := err != nil || time.Since(openedAt) >= time.Second; failed && openedAt.After(lastFailure) {
				lastFailure = openedAt
			}
		})
		time.Sleep(20 * time.Millisecond)
	}

	running.Wait()
	return lastFailure.Sub(start).Round(10 * time.Millisecond)
}

// cpuTime returns the CPU time that a node's agent has used.
func (c *cluster) cpuTime(n *node) (total time.Duration) {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", n.agent.Pid()))
	c.must(err)

	_, afterName, _ := strings.Cut(string(stat), ") ")
	for _, field := range strings.Fields(afterName)[11:13] { // utime and stime
		ticks, err := strconv.Atoi(field)
		c.must(err)
		total += time.Duration(ticks) * 10 * time.Millisecond
	}
	return total
}
