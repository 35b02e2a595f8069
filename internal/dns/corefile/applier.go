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

// Applier is an apply.Publisher that configures one node's DNS server from the CoreDNS ConfigMaps. If the Corefile is
// invalid, the previous settings stay active and Problem returns the error. If there are no previous settings, no query
// is forwarded.
type Applier struct {
	Env    Environment
	Table  interface{ SetOptions(dns.Options) }
	Server interface {
		Configure(directive.Settings) error
	}
	Defaults   directive.Settings // used while there is no Corefile
	PodExists  func(namespace, addr string) bool
	PodsSynced func() bool // reports whether the initial sync of pods has finished
	Log        *slog.Logger
	// ReportDifferences is called by Publish with a summary of how the active settings differ from CoreDNS's behavior, or
	// with "" if they do not. It may be nil.
	ReportDifferences func(text string)

	lastSeenConfig      *model.DNSConfig // the newest configuration, even if it is invalid
	coreDNSDifferences  string           // how the active settings differ from CoreDNS's behavior
	reportedDifferences string           // the last text passed to ReportDifferences
	activeConfig        atomic.Pointer[model.DNSConfig]
	hasHadValidSettings bool // the server has had valid settings, possibly the defaults or restored ones
	processSettings     ProcessSettings
	corefileError       atomic.Pointer[string]
	synced              atomic.Bool // see HasSynced
	hasValidConfig      atomic.Bool // see HasValidConfig
}

// Name returns the name of the component in status reports.
func (*Applier) Name() string { return "corefile" }

// Withdraw does nothing, because DNS settings hold no addresses to withdraw.
func (*Applier) Withdraw(context.Context, *model.Snapshot) error { return nil }

// Publish applies the settings of next, if they have changed. It never fails, because trying again would not help.
func (a *Applier) Publish(_ context.Context, next *model.Snapshot, _ func(model.ServiceName) bool) error {
	if next.DNSSynced && !next.DNS.Equal(a.lastSeenConfig) {
		a.applyOrReport(next.DNS)
	}

	// The configuration has arrived from the API server. If the cluster has no Corefile, the default settings count as
	// valid.
	if next.DNSSynced {
		a.hasHadValidSettings = a.hasHadValidSettings || a.Problem() == ""
		a.hasValidConfig.Store(a.hasHadValidSettings)
		a.synced.Store(true)
	}

	if a.ReportDifferences != nil && a.coreDNSDifferences != a.reportedDifferences {
		a.reportedDifferences = a.coreDNSDifferences
		a.ReportDifferences(a.coreDNSDifferences)
	}
	return nil
}

// HasSynced reports whether Publish has seen the configuration from the API server, valid or not. It is safe for
// concurrent use.
func (a *Applier) HasSynced() bool { return a.synced.Load() }

// HasValidConfig reports whether Publish has seen the configuration from the API server and valid settings are active.
// It is safe for concurrent use.
func (a *Applier) HasValidConfig() bool { return a.hasValidConfig.Load() }

// ActiveConfig returns the active configuration, or nil if there is none. It is safe for concurrent use.
func (a *Applier) ActiveConfig() *model.DNSConfig { return a.activeConfig.Load() }

// ProcessSettings returns the HTTP addresses and the lameduck period of the active Corefile. Call it from a Publisher
// that runs after the Applier.
func (a *Applier) ProcessSettings() ProcessSettings { return a.processSettings }

// applyOrReport applies config. If that fails, it logs the error and stores it for Problem. The previous settings then
// stay active; if there are none, forwarding is turned off.
func (a *Applier) applyOrReport(config *model.DNSConfig) {
	a.lastSeenConfig = config
	if err := a.apply(config); err != nil {
		// The error message names the ConfigMap that holds the faulty file. If that is unknown, it names the Corefile's
		// ConfigMap.
		name := "coredns"
		if config != nil {
			name = cmp.Or(config.ConfigMaps[caddytree.MainFile], name)
		}
		var fileErr *caddytree.Error
		if errors.As(err, &fileErr) {
			name = cmp.Or(config.ConfigMaps[fileErr.File], name)
		}

		effect := "the earlier DNS settings stay in force"
		if !a.hasHadValidSettings {
			effect = "DNS answers only for the cluster's own names"
			a.failClosed()
		}

		text := fmt.Sprintf("ConfigMap kube-system/%s has an error, so %s: %v", name, effect, err)
		a.corefileError.Store(&text)
		a.Log.Warn("dns: the Corefile has an error, so "+effect, "error", err)
		return
	}

	a.hasHadValidSettings = true
	a.activeConfig.Store(config)
	a.corefileError.Store(nil)
}

// failClosed applies the default settings, but turns forwarding off and admits only the cluster's own clients. The
// plain defaults would leak the names in the Corefile's private zones to the default upstreams, and would admit clients
// that the Corefile's acl blocks.
func (a *Applier) failClosed() {
	settings := a.Defaults
	settings.Forward = nil
	settings.ClusterClientsOnly = true
	if err := a.Server.Configure(settings); err != nil {
		a.Log.Error("dns: cannot turn forwarding off", "error", err)
	}
}

// Problem describes the error in the newest Corefile. It returns "" if that Corefile is active.
func (a *Applier) Problem() string {
	if p := a.corefileError.Load(); p != nil {
		return *p
	}
	return ""
}

// apply parses config and passes the result to the server and the name table. A nil config selects the defaults.
func (a *Applier) apply(config *model.DNSConfig) error {
	parsed := &Config{Server: a.Defaults}
	if config != nil {
		var err error
		if parsed, err = Parse(config.Corefile, config.CustomFiles, a.Env); err != nil {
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
	a.processSettings = parsed.Process
	a.coreDNSDifferences = summarizeProblems(slices.Concat(parsed.Warnings, parsed.Notes))
	return nil
}

// summarizeProblems returns the text of the first problem, followed by the number of remaining problems.
func summarizeProblems(problems []model.DNSProblem) string {
	switch len(problems) {
	case 0:
		return ""
	case 1:
		return problems[0].Text
	}
	return fmt.Sprintf("%s (and %d more: see kubectl get events -n kube-system)", problems[0].Text, len(problems)-1)
}

// Validate returns the errors, warnings and notes for a configuration. A nil configuration has no problems.
func Validate(config *model.DNSConfig, env Environment) []model.DNSProblem {
	if config == nil {
		return nil
	}

	parsed, err := Parse(config.Corefile, config.CustomFiles, env)
	if err != nil {
		p := model.DNSProblem{File: "Corefile", Text: err.Error(), Invalid: true}
		var fileErr *caddytree.Error
		if errors.As(err, &fileErr) {
			p.File = fileErr.File
		}
		return []model.DNSProblem{p}
	}
	return append(parsed.Warnings, parsed.Notes...)
}
