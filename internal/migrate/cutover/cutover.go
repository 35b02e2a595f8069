// Package cutover switches the components of a cluster from kube-proxy, CoreDNS, MetalLB and ingress-nginx to minato,
// and back. See docs/migrate/README.md.
//
// A migration starts the new implementation before it stops the old one, so one of them works at all times. The
// exception is a BGP session, which has to be closed first; other nodes keep advertising the routes meanwhile.
//
// Every step is idempotent. An interrupted migration is therefore resumed by running all steps again, or undone by a
// migration in the opposite direction.
package cutover

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"k8s.io/client-go/kubernetes"

	"minato/internal/migrate/preflight"
)

// Direction is the direction of a migration. Its values are the names of the command-line flags.
type Direction string

// The directions of a migration.
const (
	Switch Direction = "switch" // to minato
	Revert Direction = "revert" // back to the original components
)

// Config configures a migration.
type Config struct {
	Client     kubernetes.Interface
	Direction  Direction
	Components []preflight.Component // components to migrate, in any order
	Classes    []string              // Ingress classes to migrate; defaults to all that minato's pods take over
	FirstNode  string                // node to migrate first; defaults to a worker
	Image      string                // image of the temporary pods; defaults to the installed minato image
	Force      bool                  // continue despite blocking preflight findings
	Timeout    time.Duration         // limit for each single wait
	// StartProbes starts the pods that verify a proxy or DNS migration. If it is nil, these are not verified.
	StartProbes func(ctx context.Context, image string, nodes []string) (Prober, error)
	// ProbeHTTP sends the requests that verify an Ingress migration. If it is nil, Ingresses are not verified.
	ProbeHTTP HTTPProber
	// AgentClient reports the state of BGP sessions. If it is nil, a load balancer migration only waits for pods.
	AgentClient AgentClient
	Progress    io.Writer
}

// migrator holds the state of one call to Run.
type migrator struct {
	*env
	journal  journal
	addons   addonSettings
	verifier *trafficVerifier
	cleaner  *ruleCleaner
}

// provider is one implementation of a component, such as kube-proxy or minato's agents.
type provider struct {
	name        string
	wasServing  bool // whether it served traffic before this run
	start, stop func(context.Context) error
}

// migrationUnit is what gets migrated or rolled back as a whole: a component, or one Ingress class.
type migrationUnit struct {
	component preflight.Component
	class     string
}

func (u migrationUnit) String() string { return strings.TrimSpace(string(u.component) + " " + u.class) }

// plan holds the steps that migrate one migrationUnit.
type plan struct {
	from, to provider
	// recordBaseline stores the probe results from before the migration in the journal entry.
	recordBaseline func(context.Context, *journalEntry) error
	// verify repeats the probes and compares them with the baseline. subject is for messages, as in "dns without CoreDNS".
	verify func(ctx context.Context, entry *journalEntry, subject string) error
	// minatoUnavailable is true if minato's Ingress pods are missing or down, so a failed revert cannot be rolled back.
	minatoUnavailable bool
	// runCanary migrates a single node or pod, and verifies it.
	runCanary func(context.Context, *journalEntry) error
	// agentDNSRoutes holds the routes of the DNS Services that currently point at the agents.
	agentDNSRoutes []dnsRoute
	// setDNSRoutes points each DNS Service at the DNS pods, except for the listed Services, which get the given route.
	setDNSRoutes func(context.Context, []dnsRoute) error
	// runNodeByNode is set only for load balancers. It replaces the steps above, and does its own rollback.
	runNodeByNode func(context.Context, *journalEntry) error
	// advice lists what the user has to do after the migration.
	advice []string
}

// skipDNSRoutes does nothing. Plans that do not migrate DNS use it as their setDNSRoutes.
func skipDNSRoutes(context.Context, []dnsRoute) error { return nil }

// Run migrates the configured components one after another. If one fails, it is rolled back, and the earlier ones stay
// migrated. If ctx is canceled, nothing is rolled back.
func Run(ctx context.Context, cfg Config) error {
	runEnv := &env{Config: cfg}
	m := &migrator{
		env:      runEnv,
		journal:  journal{runEnv},
		addons:   addonSettings{runEnv},
		verifier: &trafficVerifier{env: runEnv},
		cleaner:  &ruleCleaner{env: runEnv},
	}

	order := []preflight.Component{preflight.Proxy, preflight.DNS, preflight.LoadBalancer, preflight.Ingress}
	if m.Direction == Revert {
		slices.Reverse(order) // the agents can only be stopped once they no longer answer DNS queries
	}
	order = slices.DeleteFunc(order, func(c preflight.Component) bool { return !slices.Contains(m.Components, c) })

	units, err := m.checkPreconditions(ctx, order)
	if err != nil {
		return err
	}

	ctx, unlock, err := migrationLock{runEnv}.acquireAndRenew(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	defer m.verifier.close(ctx)

	for _, unit := range units {
		if err := m.migrateUnit(ctx, unit); err != nil {
			return fmt.Errorf("%s %s: %w", m.Direction, unit, err)
		}
	}

	if m.Direction == Revert && slices.Contains(order, preflight.Proxy) && len(m.cluster.Agents()) > 0 {
		m.logf("note: LoadBalancer IPs and Ingresses that minato serves stop working when you uninstall it, although " +
			`kubectl still shows the IPs; see "Go back" in docs/start/install.md`)
	}
	return nil
}

// checkPreconditions checks that the components can be migrated, and returns the units to migrate in order. It changes
// nothing in the cluster.
func (m *migrator) checkPreconditions(ctx context.Context,
	components []preflight.Component) (units []migrationUnit, err error) {
	m.cluster, err = preflight.Read(ctx, m.Client)
	if err != nil {
		return nil, err
	}

	if err := m.checkFindings(components); err != nil {
		return nil, err
	}

	// Only validate the choice of nodes here. They are chosen again for each unit.
	if _, err := m.verifier.chooseNodes(nil); err != nil {
		return nil, err
	}

	components, err = m.reorderForDeadAgents(components)
	if err != nil {
		return nil, err
	}

	for _, component := range components {
		// Ingress has one unit per class. Every other component is a single unit without a class.
		classes := []string{""}
		if component == preflight.Ingress {
			classes, err = chooseClasses(m)
			if err != nil {
				return nil, err
			}
		}

		for _, class := range classes {
			unit := migrationUnit{component: component, class: class}
			if _, err := m.buildPlan(unit); err != nil {
				return nil, err
			}
			units = append(units, unit)
		}
	}
	return units, nil
}

// checkFindings runs the preflight checks. It returns the findings that block a switch as an error, and logs the other
// findings that concern this run.
func (m *migrator) checkFindings(components []preflight.Component) error {
	report := preflight.Check(m.cluster)

	var blockers []string
	for _, finding := range report.Findings {
		if !m.isRelevant(finding, components) {
			continue
		}

		switch {
		case finding.Topic == preflight.TopicPods || finding.Topic == preflight.TopicUnserved:
			// Only warn. The switch waits for pods that cannot start yet, and may fix a component that is down.
			m.logf("warning: %s", finding)
		case finding.Level == preflight.Blocks && !m.Force:
			blockers = append(blockers, fmt.Sprintf("  %s: %s", finding.Component, finding))
		default:
			m.logf("%s: %s", finding.Level, finding)
		}
	}

	if len(blockers) > 0 {
		return errors.New("the switch is blocked, and nothing was changed\n" + strings.Join(blockers, "\n"))
	}
	return nil
}

// isRelevant reports whether a preflight finding concerns a component and Ingress class that this run switches.
func (m *migrator) isRelevant(finding preflight.Finding, components []preflight.Component) bool {
	if m.Direction == Revert || finding.Level == preflight.Note || finding.Topic == preflight.TopicUnfinished {
		return false
	}
	if finding.Component != preflight.AllComponents && !slices.Contains(components, finding.Component) {
		return false
	}
	return finding.Class == "" || len(m.Classes) == 0 || slices.Contains(m.Classes, finding.Class)
}

// buildPlan returns the plan for one unit, or an error if the unit cannot be migrated.
func (m *migrator) buildPlan(unit migrationUnit) (p plan, err error) {
	switch unit.component {
	case preflight.Ingress:
		return planIngress(m, unit.class)
	case preflight.LoadBalancer:
		return planLoadBalancer(m)
	case preflight.Proxy:
		p, err = m.planProxy()
	default:
		p, err = m.planDNS()
	}

	p.recordBaseline = m.verifier.recordBaseline
	p.verify = m.verifier.verifyAll
	return p, err
}

// migrateUnit migrates one unit, and rolls it back on failure if that is possible.
func (m *migrator) migrateUnit(ctx context.Context, unit migrationUnit) (err error) {
	m.cluster, err = preflight.Read(ctx, m.Client)
	if err != nil {
		return err
	}

	p, err := m.buildPlan(unit)
	if err != nil {
		return err
	}

	entry, err := m.journal.beginEntry(ctx, unit, p)
	if err != nil {
		return err
	}

	err = m.applyPlan(ctx, unit, p, entry)
	retryCommand := "`" + preflight.MigrateCommand(string(m.Direction), m.Components, m.Classes) + "`"
	if err != nil {
		return m.recoverFromFailure(ctx, unit, p, entry, err, retryCommand)
	}

	// The revert left minato's rules on some nodes. Keep `helm uninstall` blocked until another run has removed them.
	if len(m.cleaner.uncleanedNodes) > 0 {
		slices.Sort(m.cleaner.uncleanedNodes)
		rulesErr := fmt.Errorf("kube-proxy runs, but minato's rules may be left on %s, and would send "+
			"connections to old endpoints\nrun %s again with an --image that these nodes can pull, or reboot them",
			strings.Join(m.cleaner.uncleanedNodes, ", "), retryCommand)
		const removeGuard = false
		return errors.Join(rulesErr, m.journal.removeEntry(ctx, unit, removeGuard))
	}

	m.logf("%s: done; %s serves", unit, p.to.name)
	for _, text := range p.advice {
		m.logf("%s: now %s", unit, text)
	}
	return m.journal.finishEntry(ctx, unit, p, entry)
}

// recoverFromFailure rolls back a unit whose migration failed with err, if that is possible. It returns the error to
// show to the user.
func (m *migrator) recoverFromFailure(ctx context.Context, unit migrationUnit, p plan, entry *journalEntry, err error,
	retryCommand string) error {
	// An interrupted run is not rolled back. Its journal entry stays, so that it can be resumed.
	if ctx.Err() != nil {
		m.logf("%s: the migration is unfinished; resume it with %s", unit, retryCommand)
		return context.Cause(ctx)
	}
	if p.runNodeByNode != nil {
		return err // runNodeByNode has done its own rollback
	}
	if m.Direction == Revert && !m.canRollBackToMinato(unit.component, p, entry, err) {
		return errors.Join(err, fmt.Errorf("nothing was rolled back, because minato's pods cannot start or are not "+
			"installed; fix the cause, then run %s again", retryCommand))
	}

	m.logf("%s: rolling back the migration, because: %v", unit, err)
	if undoErr := m.rollBack(ctx, unit.component, p, entry); undoErr != nil {
		return fmt.Errorf("%w\nthe migration could not be rolled back either: %w\nfix the cause, then run %s again, or run "+
			"the opposite command", err, undoErr, retryCommand)
	}

	// If a switch was undone and the old provider serves again, `helm uninstall` no longer needs to be blocked.
	removeGuard := m.Direction == Switch && entry.SourceWasServing
	rolledBackErr := fmt.Errorf("the migration was rolled back: %w", err)
	return errors.Join(rolledBackErr, m.journal.removeEntry(ctx, unit, removeGuard))
}

// applyPlan runs the steps of a plan: it tries a canary, starts the new provider, stops the old one, and verifies the
// result.
func (m *migrator) applyPlan(ctx context.Context, unit migrationUnit, p plan, entry *journalEntry) error {
	if p.runNodeByNode != nil {
		return p.runNodeByNode(ctx, entry)
	}

	if err := p.runCanary(ctx, entry); err != nil {
		return err
	}
	if err := p.to.start(ctx); err != nil {
		return err
	}

	// In a DNS migration, point all DNS Services at the DNS pods.
	if err := p.setDNSRoutes(ctx, nil); err != nil {
		return err
	}

	if err := p.from.stop(ctx); err != nil {
		return err
	}
	if err := p.verify(ctx, entry, unit.String()+" without "+p.from.name); err != nil {
		return err
	}

	// Keep the distribution's health check from waiting for stopped pods, and its upgrades from restarting them.
	labelErr := m.addons.updateHealthLabels(ctx, unit.component)
	addonErr := m.addons.setDisabled(ctx, unit.component, m.Direction == Switch)
	return errors.Join(labelErr, addonErr)
}

// canRollBackToMinato reports whether minato's pods can serve again after a revert has failed with cause.
func (m *migrator) canRollBackToMinato(component preflight.Component, p plan, entry *journalEntry, cause error) bool {
	if errors.Is(cause, errImagePull) || p.minatoUnavailable {
		return false
	}
	return !m.isMinatoDown(component, entry)
}

// isMinatoDown reports whether a minato workload that served the component before the revert is down.
func (m *migrator) isMinatoDown(component preflight.Component, entry *journalEntry) bool {
	needsAgents := component == preflight.Proxy || entry.AgentDNSRoutes != nil
	if needsAgents && m.cluster.IsWorkloadDown(preflight.AgentName) {
		return true
	}

	needsDNSPods := component == preflight.DNS && entry.SourceWasServing
	return needsDNSPods && m.cluster.IsWorkloadDown(preflight.DNSWorkloadName)
}

// rollBack restores the state that the journal entry recorded before the migration.
func (m *migrator) rollBack(ctx context.Context, component preflight.Component, p plan, entry *journalEntry) error {
	// Restart the old provider only if it served before the migration.
	if entry.SourceWasServing {
		if err := p.from.start(ctx); err != nil {
			return err
		}
	}

	if err := p.setDNSRoutes(ctx, entry.AgentDNSRoutes); err != nil {
		return err
	}

	// Stop the new provider only if this migration started it, and something else can serve in its place.
	hasFallback := entry.SourceWasServing || entry.AgentDNSRoutes != nil
	if !entry.TargetWasServing && hasFallback {
		if err := p.to.stop(ctx); err != nil {
			return err
		}
	}

	labelErr := m.addons.updateHealthLabels(ctx, component)
	addonErr := m.addons.setDisabled(ctx, component, entry.AddonDisabled)
	return errors.Join(labelErr, addonErr)
}
