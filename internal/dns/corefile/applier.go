package corefile

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"

	"minato/internal/dns"
	"minato/internal/dns/directive"
	"minato/internal/model"
	"minato/internal/text/caddytree"
)

// Applier is an apply.Publisher that configures one node's DNS server from the ConfigMaps. After a broken Corefile the
// earlier settings stay in force, and Problem returns the error. Without earlier settings, no query is forwarded.
type Applier struct {
	Env    Environment
	Table  interface{ SetOptions(dns.Options) }
	Server interface {
		Configure(directive.Settings) error
	}
	Defaults   directive.Settings // in force while there is no Corefile
	PodExists  func(namespace, addr string) bool
	PodsSynced func() bool // whether PodExists knows the pods yet
	Log        *slog.Logger
	// ReportDifferences shows how the settings in force differ from CoreDNS's; "" if they do not. Publish calls it. It may
	// be nil.
	ReportDifferences func(text string)

	last        *model.DNSConfig // the newest, even if it is broken
	note, noted string           // about the settings in force, and what Note has got
	good        atomic.Pointer[model.DNSConfig]
	applied     bool // the server has had valid settings, which may be the defaults or those of the last process
	process     ProcessSettings
	problem     atomic.Pointer[string]
	read        atomic.Bool // see HasSynced
	loaded      atomic.Bool // see HasValidConfig
}

// Name is the component's name in reports.
func (*Applier) Name() string { return "corefile" }

// Withdraw does nothing: settings have no addresses.
func (*Applier) Withdraw(context.Context, *model.Snapshot) error { return nil }

// Publish applies the settings of next, if they have changed. It never fails, because trying again would not help.
func (a *Applier) Publish(_ context.Context, next *model.Snapshot, _ func(model.ServiceName) bool) error {
	if next.DNSSynced && !next.DNS.Equal(a.last) {
		a.take(next.DNS)
	}
	if next.DNSSynced {
		a.applied = a.applied || a.Problem() == ""
		a.loaded.Store(a.applied)
		a.read.Store(true)
	}
	if a.ReportDifferences != nil && a.note != a.noted {
		a.noted = a.note
		a.ReportDifferences(a.note)
	}
	return nil
}

// HasSynced reports whether Publish has seen the API's configuration, valid or not. It may be called at any time.
func (a *Applier) HasSynced() bool { return a.read.Load() }

// HasValidConfig reports whether Publish has seen the API's configuration, and valid settings are in force. It may be
// called at any time.
func (a *Applier) HasValidConfig() bool { return a.loaded.Load() }

// ActiveConfig returns the configuration that is in force, nil for none. It may be called at any time.
func (a *Applier) ActiveConfig() *model.DNSConfig { return a.good.Load() }

// ProcessSettings returns a part of the configuration in force. It is for Publishers that come after the Applier.
func (a *Applier) ProcessSettings() ProcessSettings { return a.process }

func (a *Applier) take(d *model.DNSConfig) {
	a.last = d
	if err := a.apply(d); err != nil {
		name := "coredns"
		if d != nil {
			name = cmp.Or(d.ConfigMaps[caddytree.MainFile], name)
		}
		if at := new(caddytree.Error); errors.As(err, &at) {
			name = cmp.Or(d.ConfigMaps[at.File], name)
		}

		effect := "the earlier DNS settings stay in force"
		if !a.applied {
			effect = "DNS answers only for the cluster's own names"
			a.failClosed()
		}

		text := fmt.Sprintf("ConfigMap kube-system/%s has an error, so %s: %v", name, effect, err)
		a.problem.Store(&text)
		a.Log.Warn("dns: the Corefile has an error, so "+effect, "error", err)
		return
	}

	a.applied = true
	a.good.Store(d)
	a.problem.Store(nil)
}

// failClosed restricts the defaults. Their upstreams would get the names of the Corefile's private zones, and they
// would admit the clients that its acl excludes.
func (a *Applier) failClosed() {
	settings := a.Defaults
	settings.Forward = nil
	settings.ClusterClientsOnly = true
	if err := a.Server.Configure(settings); err != nil {
		a.Log.Error("dns: cannot turn forwarding off", "error", err)
	}
}

// Problem says what is wrong with the newest Corefile, "" when it is in force.
func (a *Applier) Problem() string {
	if p := a.problem.Load(); p != nil {
		return *p
	}
	return ""
}

func (a *Applier) apply(d *model.DNSConfig) error {
	c := &Config{Server: a.Defaults}
	if d != nil {
		var err error
		if c, err = Parse(d.Corefile, d.Custom, a.Env); err != nil {
			return err
		}
	}

	for _, w := range c.Warnings {
		a.Log.Warn("dns: a part of the Corefile has no effect", "reason", w.String())
	}

	if err := a.Server.Configure(c.Server); err != nil {
		return err
	}

	c.Cluster.PodExists = a.PodExists
	c.Cluster.PodsSynced = a.PodsSynced
	a.Table.SetOptions(c.Cluster)
	a.process = c.Process
	a.note = summary(slices.Concat(c.Warnings, c.Notes))
	return nil
}

// summary is the first of some problems, and the number of the others.
func summary(problems []model.DNSProblem) string {
	switch len(problems) {
	case 0:
		return ""
	case 1:
		return problems[0].Text
	}
	return fmt.Sprintf("%s (and %d more: see kubectl get events -n kube-system)", problems[0].Text, len(problems)-1)
}

// Validate lists what is wrong with a configuration, for its author. A nil configuration has no problems.
func Validate(c *model.DNSConfig, host Environment) []model.DNSProblem {
	if c == nil {
		return nil
	}
	parsed, err := Parse(c.Corefile, c.Custom, host)
	if err != nil {
		p := model.DNSProblem{File: "Corefile", Text: err.Error(), Invalid: true}
		if at := new(caddytree.Error); errors.As(err, &at) {
			p.File = at.File
		}
		return []model.DNSProblem{p}
	}
	return append(parsed.Warnings, parsed.Notes...)
}
