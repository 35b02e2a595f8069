//go:build linux

package dataplane_test

import (
	"fmt"
	"math"
	"sync"
	"testing"
	"time"

	"minato/internal/model"
	"minato/internal/sys/nfnl"
	"minato/test/kit/netnstest"
	"minato/test/kit/testenv"
)

// inBothForms runs a test with the usual rules, and with those for the kernel of Docker Desktop.
func inBothForms(t *testing.T, test func(*testing.T)) {
	for name, lacks := range map[string]string{"usual": "", "without numgen and fib": "numgen,fib"} {
		t.Run(name, func(t *testing.T) {
			t.Setenv(nfnl.UnsupportedExprsEnv, lacks)
			test(t)
		})
	}
}

func TestConnectionsSpreadAsEvenlyAsChanceAllows(t *testing.T) {
	inBothForms(t, func(t *testing.T) {
		w := newWorld(t)
		w.serve(2, 3, 4)
		netnstest.Shell(w.t, w.outside, "ip route add local 10.244.2.0/24 dev lo")
		var far []string
		for i := range 50 {
			far = append(far, fmt.Sprint("10.244.2.", 100+i))
			netnstest.ServeTCP(t, w.outside, far[i], far[i]+":8080")
		}
		// Each limit is the value of chi squared that chance exceeds once in a billion runs.
		expect := func(want map[string]float64, limit float64, ask func() (string, error)) {
			n, got, chiSquared := testenv.PropertyTestRounds(10_000), map[string]float64{}, 0.0
			for range n {
				name, err := ask()
				if err != nil {
					t.Fatal(err)
				}
				got[name]++
			}
			for name, part := range want {
				chiSquared += math.Pow(got[name]-part*float64(n), 2) / (part * float64(n))
			}
			if t.Logf("chi squared is %.1f for %d outcomes", chiSquared, len(want)); chiSquared > limit {
				t.Errorf("got %v, want the parts %v", got, want)
			}
		}
		for backends, limit := range map[int]float64{3: 42, 50: 134} {
			w.apply(w.service("web", 2, nil, far[:backends]...))
			want := map[string]float64{}
			for _, name := range far[:backends] {
				want[name] = 1 / float64(backends)
			}
			expect(want, limit, func() (string, error) {
				answer, err := netnstest.Echo(w.pod(9), "tcp", "10.96.0.2:80")
				return answer.Name, err
			})
		}
		w.apply(w.gateway(share{2, []int{2}}, share{1, []int{3, 4}}, share{1, nil}))
		expect(map[string]float64{"10.244.1.2": 0.5, "10.244.1.3": 0.125, "10.244.1.4": 0.125, "": 0.25}, 45,
			func() (string, error) { return w.answerer(t, "tcp", gatewayAddr) })
	})
}

func TestNodePortsFollowTheAddressesOfTheMachine(t *testing.T) {
	inBothForms(t, func(t *testing.T) {
		w := newWorld(t)
		w.serve(2)
		w.configure(&model.KubeProxySettings{})
		w.apply(w.service("web", 1, nil, "10.244.1.2"))
		var running sync.WaitGroup
		t.Cleanup(running.Wait)
		running.Go(func() { _ = w.dp.Run(t.Context()) }) // without it, the test fails
		netnstest.Shell(w.t, w.outside, "ip address add 203.0.113.5 dev lo")
		netnstest.ServeTCP(t, w.outside, "outside", "203.0.113.5:30001")
		for _, step := range []struct{ change, answerer string }{
			{"ip address add 203.0.113.5/32 dev eth0", "10.244.1.2"}, {"ip address delete 203.0.113.5/32 dev eth0", "outside"},
			{"ip route add local 203.0.113.0/24 dev lo", "10.244.1.2"},
		} {
			netnstest.Shell(w.t, w.node, step.change)
			for deadline := time.Now().Add(time.Minute); ; time.Sleep(10 * time.Millisecond) {
				if a, err := netnstest.EchoWithShortTimeout(w.pod(9), "tcp", "203.0.113.5:30001"); a.Name == step.answerer {
					break
				} else if time.Now().After(deadline) {
					t.Fatalf("after %s: %+v, %v", step.change, a, err)
				}
			}
		}
		if found, err := w.dp.Diff(t.Context()); len(found) > 0 || err != nil {
			t.Error(found, err)
		}
	})
}
