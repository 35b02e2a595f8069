//go:build linux

package conntrack

import (
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

var (
	entriesDesc    = prometheus.NewDesc("minato_conntrack_entries", "Connections that the node's kernel tracks.", nil, nil)
	maxEntriesDesc = prometheus.NewDesc("minato_conntrack_limit",
		"Limit of tracked connections. Beyond it, new connections are dropped.", nil, nil)
)

// Describe implements prometheus.Collector.
func (c *Cleaner) Describe(out chan<- *prometheus.Desc) {
	c.syncDuration.Describe(out)
	c.deletedFlows.Describe(out)
	out <- entriesDesc
	out <- maxEntriesDesc
}

// Collect implements prometheus.Collector.
func (c *Cleaner) Collect(out chan<- prometheus.Metric) {
	c.syncDuration.Collect(out)
	c.deletedFlows.Collect(out)

	sysctls := map[*prometheus.Desc]string{entriesDesc: "nf_conntrack_count", maxEntriesDesc: "nf_conntrack_max"}
	for desc, name := range sysctls {
		if value, err := strconv.ParseFloat(c.readSysctl(name), 64); err == nil {
			out <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, value)
		}
	}
}

const sysctlDir = "/proc/sys/net/netfilter/"

// readSysctl reads a netfilter sysctl in the node's network namespace. It returns an empty string if that fails.
func (c *Cleaner) readSysctl(name string) string {
	var text []byte
	_ = c.netns.Do(func() (err error) {
		text, err = os.ReadFile(sysctlDir + name)
		return err
	})
	return strings.TrimSpace(string(text))
}

// readTimeout reads a conntrack timeout, such as "udp_timeout". It returns fallback if that fails.
func (c *Cleaner) readTimeout(name string, fallback time.Duration) time.Duration {
	seconds, err := strconv.Atoi(c.readSysctl("nf_conntrack_" + name))
	if err != nil {
		return fallback
	}
	return time.Duration(seconds) * time.Second
}
