package apply_test

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/apply"
	"minato/internal/apply/status"
	"minato/internal/dns"
	"minato/internal/dns/corefile"
	"minato/internal/dns/directive"
	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/dryrun"
	"minato/test/kit/filesource"
)

// fragile is a Programmer and an Observer that panics once in one phase, while it holds its lock.
type fragile struct {
	mu       sync.Mutex
	panicsIn string
	calls    []string
}

func (f *fragile) do(phase string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.calls = append(f.calls, phase); phase == f.panicsIn {
		f.panicsIn = ""
		panic("injected")
	}
}

func (f *fragile) Name() string { return "fragile" }
func (f *fragile) Reset()       { f.do("reset") }

func (f *fragile) DetectDrift(context.Context) (bool, error)       { f.do("observe"); return false, nil }
func (f *fragile) Reap(context.Context, *model.Snapshot) error     { f.do("reap"); return nil }
func (f *fragile) Withdraw(context.Context, *model.Snapshot) error { f.do("withdraw"); return nil }

func (f *fragile) Program(context.Context, *model.Snapshot) (map[model.ServiceName]error, error) {
	f.do("program")
	return nil, nil
}

func (f *fragile) Publish(context.Context, *model.Snapshot, func(model.ServiceName) bool) error {
	f.do("publish")
	return nil
}

// start runs a Loop for a Builder that has read everything, until the test ends.
func start(t *testing.T, cfg apply.Config, prepare func(*source.Builder)) (*source.Builder, *status.Board) {
	b := source.NewBuilder()
	new(filesource.Objects).Populate(b)
	prepare(b)
	cfg.Source, cfg.Board, cfg.Log, cfg.Node.Name = b, new(status.Board), slog.New(slog.DiscardHandler), "node1"
	go apply.New(cfg).Run(t.Context())
	synctest.Wait()
	return b, cfg.Board
}

func TestAPanicInAPhaseIsReportedAndTheComponentIsResetBeforeItGoesOn(t *testing.T) {
	for _, phase := range []string{"withdraw", "program", "publish", "reap", "observe"} {
		synctest.Test(t, func(t *testing.T) {
			f := &fragile{panicsIn: phase}
			cfg := apply.Config{Programmers: []apply.Programmer{f}, Publishers: []apply.Publisher{f}}
			_, board := start(t, cfg, func(*source.Builder) {})
			if e := board.Entries()[0]; phase != "observe" && !strings.Contains(e.Error, "panic at apply/recover_test.go") {
				t.Errorf("%s: the error is %q", phase, e.Error)
			}
			synctest.Sleep(1500 * time.Millisecond)
			if e := board.Entries()[0]; e.Error != "" || f.calls[slices.Index(f.calls, phase)+1] != "reset" {
				t.Errorf("%s: error %q after the calls %q", phase, e.Error, f.calls)
			}
		})
	}
}

// settings is a DNS server and its table. It cannot take a TTL of 13 s.
type settings struct{ ttl int }

func (*settings) Configure(directive.Settings) error { return nil }

func (s *settings) SetOptions(o dns.Options) {
	if o.TTL == 13 {
		panic("injected")
	}
	s.ttl = o.TTL
}

func TestACorefileThatPanicsIsSetAsideAndTheLastSettingsStay(t *testing.T) {
	text := func(ttl string) string { return ".:53 {\n kubernetes cluster.local {\n ttl " + ttl + "\n }\n}\n" }
	write := func(ttl string) func(*source.Builder) {
		return func(b *source.Builder) {
			c, _ := source.ConvertDNSConfigMap(&corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: "kube-system",
				Name: "coredns"},
				Data: map[string]string{"Corefile": text(ttl)}})
			b.Update(func(b *source.Batch) { b.DNSConfigs.Set(c) })
		}
	}
	applier := func(s *settings) *corefile.Applier {
		return &corefile.Applier{Env: corefile.Environment{Domain: "cluster.local"}, Table: s, Server: s,
			Log: slog.New(slog.DiscardHandler)}
	}
	plan := dryrun.NewPlanner(dryrun.Config{CheckCorefile: func(c *model.DNSConfig) []model.DNSProblem {
		if c != nil && c.Corefile == text("13") {
			panic("injected")
		}
		return nil
	}})
	synctest.Test(t, func(t *testing.T) {
		var s settings
		a := applier(&s)
		a.Restore(&model.DNSConfig{Corefile: text("13")})
		a.Restore(&model.DNSConfig{Corefile: text("7")})
		// The process starts with the bad Corefile in the API.
		b, board := start(t, apply.Config{Publishers: []apply.Publisher{a}, Plan: plan}, write("13"))
		metrics := prometheus.NewRegistry()
		metrics.MustRegister(status.QuarantineCollector(b.Current))
		for i, step := range []struct {
			ttl   string
			want  int
			aside float64
		}{{"13", 7, 1}, {"20", 20, 0}, {"13", 20, 1}, {"21", 21, 0}} {
			write(step.ttl)(b)
			synctest.Sleep(50 * time.Millisecond) // less than the time to a retry
			now, e := b.Current(), board.Entries()[0]
			all, err := metrics.Gather()
			if err != nil || s.ttl != step.want || all[0].Metric[0].Gauge.GetValue() != step.aside || e.Error != "" ||
				e.AppliedRevision != now.Revision {
				t.Errorf("step %d: TTL %d, metrics %v (%v), entry %+v", i, s.ttl, all, err, e)
			}
			if step.aside > 0 && !strings.HasPrefix(now.Quarantined[0].String(), "ConfigMap kube-system/coredns is set aside") {
				t.Errorf("step %d: %v", i, now.Quarantined)
			}
		}
	})
}
