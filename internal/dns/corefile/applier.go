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

	lastSeen                         *model.DNSConfig // the newest, even if it is broken
	differences, reportedDifferences string           // about the settings in force, and what Note has got
	active                           atomic.Pointer[model.DNSConfig]
	everApplied                      bool // the server has had valid settings, which may be the defaults or those of the last process
	process                          ProcessSettings
	problem                          atomic.Pointer[string]
	synced                           atomic.Bool // see HasSynced
	hasValidConfig                   atomic.Bool // see HasValidConfig
}

// Name is the component's name in reports.
func (*Applier) Name() string { return "corefile" }

// Withdraw does nothing: settings have no addresses.
func (*Applier) Withdraw(context.Context, *model.Snapshot) error { return nil }

// Publish applies the settings of next, if they have changed. It never fails, because trying again would not help.
func (a *Applier) Publish(_ context.Context, next *model.Snapshot, _ func(model.ServiceName) bool) error {
	if next.DNSSynced && !next.DNS.Equal(a.lastSeen) {
		a.applyOrReport(next.DNS)
	}
	if next.DNSSynced {
		a.everApplied = a.everApplied || a.Problem() == ""
		a.hasValidConfig.Store(a.everApplied)
		a.synced.Store(true)
	}
	if a.ReportDifferences != nil && a.differences != a.reportedDifferences {
		a.reportedDifferences = a.differences
		a.ReportDifferences(a.differences)
	}
	return nil
}

// HasSynced reports whether Publish has seen the API's configuration, valid or not. It may be called at any time.
func (a *Applier) HasSynced() bool { return a.synced.Load() }

// HasValidConfig reports whether Publish has seen the API's configuration, and valid settings are in force. It may be
// called at any time.
func (a *Applier) HasValidConfig() bool { return a.hasValidConfig.Load() }

// ActiveConfig returns the configuration that is in force, nil for none. It may be called at any time.
func (a *Applier) ActiveConfig() *model.DNSConfig { return a.active.Load() }

// ProcessSettings returns a part of the configuration in force. It is for Publishers that come after the Applier.
func (a *Applier) ProcessSettings() ProcessSettings { return a.process }

func (a *Applier) applyOrReport(config *model.DNSConfig) {
	a.lastSeen = config
	if err := a.apply(config); err != nil {
		name := "coredns"
		if config != nil {
			name = cmp.Or(config.ConfigMaps[caddytree.MainFile], name)
		}
		if at := new(caddytree.Error); errors.As(err, &at) {
			name = cmp.Or(config.ConfigMaps[at.File], name)
		}

		effect := "the earlier DNS settings stay in force"
		if !a.everApplied {
			effect = "DNS answers only for the cluster's own names"
			a.failClosed()
		}

		text := fmt.Sprintf("ConfigMap kube-system/%s has an error, so %s: %v", name, effect, err)
		a.problem.Store(&text)
		a.Log.Warn("dns: the Corefile has an error, so "+effect, "error", err)
		return
	}

	a.everApplied = true
	a.active.Store(config)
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

func (a *Applier) apply(config *model.DNSConfig) error {
	parsed := &Config{Server: a.Defaults}
	if config != nil {
		var err error
		if parsed, err = Parse(config.Corefile, config.Custom, a.Env); err != nil {
			return err
		}
	}

	for _, w := range parsed.Warnings {
		a.Log.Warn("dns: a part of the Corefile has no effect", "reason", w.String())
	}

	if err := a.Server.Configure(parsed.Server); err != nil {
		return err
	}

	parsed.Cluster.PodExists = a.PodExists
	parsed.Cluster.PodsSynced = a.PodsSynced
	a.Table.SetOptions(parsed.Cluster)
	a.process = parsed.Process
	a.differences = summarizeProblems(slices.Concat(parsed.Warnings, parsed.Notes))
	return nil
}

// summarizeProblems is the first of some problems, and the number of the others.
func summarizeProblems(problems []model.DNSProblem) string {
	switch len(problems) {
	case 0:
		return ""
	case 1:
		return problems[0].Text
	}
	return fmt.Sprintf("%s (and %d more: see kubectl get events -n kube-system)", problems[0].Text, len(problems)-1)
}

// Validate lists what is wrong with a configuration, for its author. A nil configuration has no problems.
func Validate(config *model.DNSConfig, env Environment) []model.DNSProblem {
	if config == nil {
		return nil
	}
	parsed, err := Parse(config.Corefile, config.Custom, env)
	if err != nil {
		p := model.DNSProblem{File: "Corefile", Text: err.Error(), Invalid: true}
		if at := new(caddytree.Error); errors.As(err, &at) {
			p.File = at.File
		}
		return []model.DNSProblem{p}
	}
	return append(parsed.Warnings, parsed.Notes...)
}
