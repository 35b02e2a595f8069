// Package cutover switches the components of a cluster from kube-proxy, CoreDNS, MetalLB and ingress-nginx to minato,
// and back. See docs/migrate/README.md.
//
// A move starts the new program before it stops the old one, so every state on the way has one that works. Only a BGP
// session has to end first, while other nodes keep the routes. Each step describes a state and can be repeated. An
// interrupted move is therefore continued by running all steps again, or turned around by a move in the other
// direction.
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

// Direction says which way a move goes. Its values are the names of the flags.
type Direction string

// The directions.
const (
	Switch Direction = "switch" // to minato
	Revert Direction = "revert" // back
)

// Config describes a move.
type Config struct {
	Client     kubernetes.Interface
	Direction  Direction
	Components []preflight.Component // in any order
	Classes    []string              // of Ingresses; by default all that minato's pods take over
	FirstNode  string                // moves first; by default a worker
	Image      string                // of the temporary pods; by default that of the installation
	Force      bool                  // go on in spite of findings that block
	Timeout    time.Duration         // of each wait
	// StartProbes starts the pods that verify a move. If it is nil, nothing is verified.
	StartProbes func(ctx context.Context, image string, nodes []string) (Prober, error)
	// ProbeHTTP sends the requests that verify a move of Ingresses. If it is nil, that is not verified.
	ProbeHTTP HTTPProber
	// Agents tells the state of BGP sessions. If it is nil, a move of load balancers only waits for pods.
	Agents   AgentClient
	Progress io.Writer
}

// migrator carries out one run.
type migrator struct {
	*env
	journal journal
	addons  addons
	probes  *probes
	cleaner *cleaner
}

// provider is one side of a move.
type provider struct {
	name        string
	wasServing  bool // before this run
	start, stop func(context.Context) error
}

// migrationUnit is moved as a whole: a component, or one class of Ingresses.
type migrationUnit struct {
	component preflight.Component
	class     string
}

func (u migrationUnit) String() string { return strings.TrimSpace(string(u.component) + " " + u.class) }

// plan has the steps of one part.
type plan struct {
	from, to provider
	// record puts the results of the probes before the move into an entry, and verify compares new ones with them.
	record func(context.Context, *journalEntry) error
	verify func(ctx context.Context, e *journalEntry, what string) error
	// minatoUnavailable says that minato's pods cannot take the work back.
	minatoUnavailable bool
	// canary moves one node or pod, and verifies it.
	canary func(context.Context, *journalEntry) error
	// agentRoutes has the routes of the DNS Services that lead to the agents. route sets these, and points all other DNS
	// Services at the pods.
	agentRoutes  []dnsRoute
	setDNSRoutes func(context.Context, []dnsRoute) error
	// runNodeByNode, if set, makes the whole move, and undoes only the step that fails.
	runNodeByNode func(context.Context, *journalEntry) error
	// advice says what the user has to do after the move.
	advice []string
}

// Run moves the components one after another. If one fails, it is undone, and those before it stay moved. If ctx ends,
// nothing is undone.
func Run(ctx context.Context, cfg Config) error {
	runEnv := &env{Config: cfg}
	m := &migrator{runEnv, journal{runEnv}, addons{runEnv}, &probes{env: runEnv}, &cleaner{env: runEnv}}
	order := []preflight.Component{preflight.Proxy, preflight.DNS, preflight.LoadBalancer, preflight.Ingress}
	if m.Direction == Revert {
		slices.Reverse(order) // the agents can only go when they no longer answer queries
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
	defer m.probes.close(ctx)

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

// checkPreconditions refuses a run before it has changed anything, or returns its parts.
func (m *migrator) checkPreconditions(ctx context.Context, components []preflight.Component) (units []migrationUnit, err error) {
	if m.cluster, err = preflight.Read(ctx, m.Client); err != nil {
		return nil, err
	}

	report := preflight.Check(m.cluster)
	var blockers []string
	for _, finding := range report.Findings {
		switch {
		case m.Direction == Revert || finding.Level == preflight.Note || finding.Topic == preflight.TopicUnfinished:
		case finding.Component != preflight.AllComponents && !slices.Contains(components, finding.Component):
		case finding.Class != "" && len(m.Classes) > 0 && !slices.Contains(m.Classes, finding.Class):
		case finding.Topic == preflight.TopicPods, // the kubelet tries again, and the switch waits for the pods
			finding.Topic == preflight.TopicUnserved: // the switch may be the cure
			m.logf("warning: %s", finding)
		case finding.Level == preflight.Blocks && !m.Force:
			blockers = append(blockers, fmt.Sprintf("  %s: %s", finding.Component, finding))
		default:
			m.logf("%s: %s", finding.Level, finding)
		}
	}

	if len(blockers) > 0 {
		return nil, errors.New("the switch is blocked, and nothing was changed\n" + strings.Join(blockers, "\n"))
	}
	if _, err := m.probes.chooseNodes(nil); err != nil {
		return nil, err
	}
	if components, err = m.reorderForDeadAgents(components); err != nil {
		return nil, err
	}

	for _, component := range components {
		classes := []string{""}
		if component == preflight.Ingress {
			if classes, err = chooseClasses(m); err != nil {
				return nil, err
			}
		}
		for _, class := range classes {
			units = append(units, migrationUnit{component, class})
			if _, err := m.buildPlan(migrationUnit{component, class}); err != nil {
				return nil, err
			}
		}
	}
	return units, nil
}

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
	p.record = m.probes.recordBaseline
	p.verify = m.probes.verifyAll
	return p, err
}

func (m *migrator) migrateUnit(ctx context.Context, unit migrationUnit) (err error) {
	if m.cluster, err = preflight.Read(ctx, m.Client); err != nil {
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
	if err == nil && len(m.cleaner.uncleanedNodes) > 0 {
		slices.Sort(m.cleaner.uncleanedNodes)
		return errors.Join(fmt.Errorf("kube-proxy runs, but minato's rules may be left on %s, and would send "+
			"connections to old endpoints\nrun %s again with an --image that these nodes can pull, or reboot them",
			strings.Join(m.cleaner.uncleanedNodes, ", "), retryCommand), m.journal.removeEntry(ctx, unit, false))
	}

	if err == nil {
		m.logf("%s: done; %s serves", unit, p.to.name)
		for _, text := range p.advice {
			m.logf("%s: now %s", unit, text)
		}
		return m.journal.finishEntry(ctx, unit, p, entry)
	}

	if ctx.Err() != nil {
		m.logf("%s: the migration is unfinished; resume it with %s", unit, retryCommand)
		return context.Cause(ctx)
	}
	if p.runNodeByNode != nil {
		return err
	}
	if m.Direction == Revert && (errors.Is(err, errImagePull) || p.minatoUnavailable || m.isMinatoDown(unit.component, entry)) {
		return errors.Join(err, fmt.Errorf("nothing was rolled back, because minato's pods cannot start or are not "+
			"installed; fix the cause, then run %s again", retryCommand))
	}

	m.logf("%s: rolling back the migration, because: %v", unit, err)
	if undoErr := m.rollBack(ctx, unit.component, p, entry); undoErr != nil {
		return fmt.Errorf("%w\nthe migration could not be rolled back either: %w\nfix the cause, then run %s again, or run "+
			"the opposite command", err, undoErr, retryCommand)
	}

	reverted := m.Direction == Switch && entry.FromServed
	return errors.Join(fmt.Errorf("the migration was rolled back: %w", err), m.journal.removeEntry(ctx, unit, reverted))
}

func (m *migrator) applyPlan(ctx context.Context, unit migrationUnit, p plan, entry *journalEntry) error {
	if p.runNodeByNode != nil {
		return p.runNodeByNode(ctx, entry)
	}
	if err := p.canary(ctx, entry); err != nil {
		return err
	}
	if err := p.to.start(ctx); err != nil {
		return err
	}
	if err := p.setDNSRoutes(ctx, nil); err != nil {
		return err
	}

	if err := p.from.stop(ctx); err != nil {
		return err
	}
	if err := p.verify(ctx, entry, unit.String()+" without "+p.from.name); err != nil {
		return err
	}
	return errors.Join(m.addons.updateHealthLabels(ctx, unit.component), m.addons.setDisabled(ctx, unit.component, m.Direction == Switch))
}

// isMinatoDown reports whether undoing a revert would give the work to pods that do not run.
func (m *migrator) isMinatoDown(component preflight.Component, entry *journalEntry) bool {
	return ((component == preflight.Proxy || entry.Agents != nil) && m.cluster.IsWorkloadDown(preflight.AgentName)) ||
		(component == preflight.DNS && entry.FromServed && m.cluster.IsWorkloadDown(preflight.DNSName))
}

// rollBack restores the state from before the move.
func (m *migrator) rollBack(ctx context.Context, component preflight.Component, p plan, entry *journalEntry) error {
	if entry.FromServed {
		if err := p.from.start(ctx); err != nil {
			return err
		}
	}

	if err := p.setDNSRoutes(ctx, entry.Agents); err != nil {
		return err
	}

	if !entry.ToServed && (entry.FromServed || entry.Agents != nil) { // never stop the only program
		if err := p.to.stop(ctx); err != nil {
			return err
		}
	}
	return errors.Join(m.addons.updateHealthLabels(ctx, component), m.addons.setDisabled(ctx, component, entry.AddonDisabled))
}
