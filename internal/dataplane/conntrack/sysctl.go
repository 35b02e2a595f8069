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
	trackedDesc = prometheus.NewDesc("minato_conntrack_entries", "Connections that the node's kernel tracks.", nil, nil)
	limitDesc   = prometheus.NewDesc("minato_conntrack_limit",
		"Limit of tracked connections. Beyond it, new connections are dropped.", nil, nil)
)

// Describe implements prometheus.Collector.
func (c *Cleaner) Describe(out chan<- *prometheus.Desc) {
	c.took.Describe(out)
	c.deleted.Describe(out)
	out <- trackedDesc
	out <- limitDesc
}

// Collect implements prometheus.Collector.
func (c *Cleaner) Collect(out chan<- prometheus.Metric) {
	c.took.Collect(out)
	c.deleted.Collect(out)
	for d, name := range map[*prometheus.Desc]string{trackedDesc: "nf_conntrack_count", limitDesc: "nf_conntrack_max"} {
		if n, err := strconv.ParseFloat(c.setting(name), 64); err == nil {
			out <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, n)
		}
	}
}

const settings = "/proc/sys/net/netfilter/"

// setting reads a setting of the namespace. It returns an empty string if the setting cannot be read.
func (c *Cleaner) setting(name string) string {
	var text []byte
	_ = c.netns.Do(func() (err error) {
		text, err = os.ReadFile(settings + name)
		return err
	})
	return strings.TrimSpace(string(text))
}

// timeout reads a timeout of the namespace, such as "udp_timeout". It returns fallback if that cannot be read.
func (c *Cleaner) timeout(name string, fallback time.Duration) time.Duration {
	if seconds, err := strconv.Atoi(c.setting("nf_conntrack_" + name)); err == nil {
		return time.Duration(seconds) * time.Second
	}
	return fallback
}
