//go:build linux

package conntrack

import (
	"log/slog"
	"os"
	"strings"
	"testing"
	"time"
)

// The files are imitated, because nf_conntrack_max belongs to the whole machine.
func TestLimitsAreThoseOfKubeProxy(t *testing.T) {
	names := strings.Fields("max buckets tcp_timeout_established tcp_timeout_close_wait udp_timeout " +
		"udp_timeout_stream tcp_be_liberal")
	const small, large = "65536 16384 432000 60 30 120 0", "4000000 262144 432000 60 30 120 0"
	for name, c := range map[string]struct {
		limits       Limits
		cpus         int
		before, want string
	}{
		"the minimum":       {Limits{}, 2, small, "131072 32768 86400 3600 30 120 0"},
		"by CPUs":           {Limits{}, 8, small, "262144 65536 86400 3600 30 120 0"},
		"many CPUs":         {Limits{}, 128, small, "1048576 262144 86400 3600 30 120 0"},
		"no default lowers": {Limits{}, 2, large, "4000000 262144 86400 3600 30 120 0"},
		"a choice lowers":   {Limits{MinEntries: new(200000)}, 2, large, "200000 262144 86400 3600 30 120 0"},
		"zero leaves the max": {Limits{MaxPerCore: new(0), MinEntries: new(200000)}, 2, small,
			"65536 16384 86400 3600 30 120 0"},
		"timeouts": {Limits{EstablishedTimeout: new(time.Duration(0)), CloseWaitTimeout: new(time.Minute * 2),
			UDPTimeout:       new(time.Minute),
			UDPStreamTimeout: new(time.Hour), BeLiberal: new(true)}, 2, large, "4000000 262144 432000 120 60 3600 1"},
	} {
		folder := t.TempDir() + "/"
		for i, value := range strings.Fields(c.before) {
			if err := os.WriteFile(folder+"nf_conntrack_"+names[i], []byte(value), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		c.limits.writeSysctls(folder, c.cpus, slog.New(slog.DiscardHandler))
		var got []string
		for _, n := range names {
			value, _ := os.ReadFile(folder + "nf_conntrack_" + n)
			got = append(got, string(value))
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%s: %v are %v, want %s", name, names, got, c.want)
		}
	}
}
