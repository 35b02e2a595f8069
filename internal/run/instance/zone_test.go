package instance

import (
	"fmt"
	"strings"
	"testing"
)

func TestTheZoneIsANameWithAnOptionalPortOutsideTheClustersNames(t *testing.T) {
	for text, want := range map[string]string{
		"":                   " 0",
		"Home.Arpa.":         "home.arpa 53",
		"home.arpa.:5300":    "home.arpa 5300",
		"mycluster.local":    "mycluster.local 53",
		".":                  "must be a DNS name",
		":53":                "must be a DNS name",
		"*.home.arpa":        "must be a DNS name",
		"home..arpa":         "must be a DNS name",
		"home.arpa#5300":     "must be a DNS name",
		"home.arpa:":         "the port must be",
		"home.arpa:0":        "the port must be",
		"home.arpa:65536":    "the port must be",
		"cluster.local:5300": "--lan-zone cluster.local overlaps cluster.local",
		"lan.cluster.local":  "--lan-zone lan.cluster.local overlaps cluster.local",
		"local":              "--lan-zone local overlaps cluster.local",
		"arpa":               "--lan-zone arpa overlaps in-addr.arpa",
	} {
		zone, err := ParseZone(text)
		c := Config{LANZone: zone}
		if err == nil {
			c, err = c.Complete(1)
		}
		name, port := c.LANZoneNameAndPort()
		got := fmt.Sprint(name, " ", port)
		if err == nil && got != want || err != nil && !strings.HasPrefix(err.Error(), want) {
			t.Errorf("%q: got %q, %v; want %q", text, got, err, want)
		}
	}
}
