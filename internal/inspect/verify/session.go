package verify

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"minato/internal/source/kube"
	"minato/internal/text/plural"
)

// Session keeps the probe pods and Services alive between rounds of probes, even across node restarts. It is not safe
// for concurrent use.
type Session struct {
	cfg              Config
	api              kubernetes.Interface
	namespace        *namespace
	layout           layout
	reachedNodeAddrs map[netip.Addr]bool // node addresses that have answered this machine at least once
}

// Start creates the namespace, the Services and the pods, and waits until the pods are ready. On error, it deletes what
// it has created.
func Start(ctx context.Context, cfg Config) (*Session, error) {
	cfg.SettleTimeout = cmp.Or(cfg.SettleTimeout, 20*time.Second)
	if cfg.Progress == nil {
		cfg.Progress = io.Discard
	}

	config := rest.CopyConfig(cfg.REST)
	config.QPS = 100
	config.Burst = 200
	config.RateLimiter = nil
	config.Timeout = 20 * time.Second
	config.WarningHandler = rest.NoWarnings{}
	api, err := kube.NewCLIClient(config)
	if err != nil {
		return nil, fmt.Errorf("connect to the API: %w", err)
	}

	s := &Session{cfg: cfg, api: api, reachedNodeAddrs: map[netip.Addr]bool{}}
	if err := s.setUp(ctx); err != nil {
		return nil, errors.Join(err, s.Close(ctx))
	}
	return s, nil
}

func (s *Session) setUp(ctx context.Context) error {
	s.logf("checking the cluster at %s", s.cfg.REST.Host)
	nodes, err := chooseNodes(ctx, s.api, s.cfg.Nodes)
	if err != nil {
		return err
	}

	image, err := findImage(ctx, s.api, s.cfg.Image)
	if err != nil {
		return err
	}
	if err := checkIngressClass(ctx, s.api, s.cfg.IngressClass); err != nil {
		return err
	}

	s.namespace = newNamespace(s.api, s.logf)
	s.layout = layout{
		namespace:    s.namespace.name,
		proxy:        readProxySettings(ctx, s.api),
		ingressClass: s.cfg.IngressClass,
		services:     map[string]*corev1.Service{},
		skipReasons:  map[string]string{},
	}

	s.layout.proxy.MasqueradeAll = s.layout.proxy.MasqueradeAll || s.cfg.MasqueradeAll
	if image.namespace != "" {
		s.layout.proxy.mergeAgentSettings(ctx, s.api, image.namespace)
	}

	for i, n := range nodes {
		s.layout.nodes = append(s.layout.nodes, &testNode{
			index:      i,
			name:       n.Name,
			extraAddrs: s.cfg.ExtraNodeAddresses[n.Name],
		})
	}

	s.logf("starting pods of %s on %s, in the namespace %s", image.name, strings.Join(s.layout.nodeNames(), ", "),
		s.namespace.name)
	if err := s.namespace.create(ctx); err != nil {
		return err
	}
	if err := s.createServices(ctx, nodes); err != nil {
		return err
	}
	if err := s.createPods(ctx, image); err != nil {
		return err
	}
	if err := s.waitForPods(ctx, duringStartup); err != nil {
		return err
	}

	if err := s.createExternalNameService(ctx); err != nil {
		return err
	}
	if err := s.awaitAddresses(ctx); err != nil {
		return err
	}
	return s.createDSRService(ctx)
}

// Namespace returns the temporary namespace.
func (s *Session) Namespace() string { return s.namespace.name }

// Probe runs all probes. It first waits for pods that are restarting.
func (s *Session) Probe(ctx context.Context) (Report, error) {
	if !s.layout.podsJustChecked {
		if err := s.waitForPods(ctx, afterStartup); err != nil {
			return Report{}, err
		}
	}

	s.layout.podsJustChecked = false
	before := s.layout.podAddressFingerprint()
	r := s.probeOnce(ctx)
	if r.OK() || ctx.Err() != nil {
		return r, ctx.Err()
	}

	// Just after a node has restarted, the API still has the old IPs of its pods. If they have changed, probe again.
	waiting, err := s.readPods(ctx, afterStartup, 0)
	if waiting == nil && err == nil && s.layout.podAddressFingerprint() != before {
		s.logf("pods have got new addresses; probing again")
		if err := s.waitForPods(ctx, afterStartup); err != nil {
			return Report{}, err
		}
		r = s.probeOnce(ctx)
	}
	return r, ctx.Err()
}

func (s *Session) probeOnce(ctx context.Context) Report {
	run := runner{runProbes: s.runProbes, layout: &s.layout, settleTimeout: s.cfg.SettleTimeout, logf: s.logf}
	checks := planInside(&s.layout)
	s.logf("running %s from pods and nodes", plural.Count(len(checks), "probe"))

	// Run the probes that expect an answer first. A probe that expects a drop would otherwise pass by mistake, because a
	// Service that is not programmed yet also times out.
	first, later := splitByPhase(checks)
	run.runUntilSettled(ctx, first)

	outside := planOutside(&s.layout, s.findOutsideAccess(ctx))
	if len(outside) > 1 { // if outside probes are impossible, the plan has one "skipped" placeholder
		s.logf("running %s from outside", plural.Count(len(outside), "probe"))
	}
	run.runUntilSettled(ctx, append(later, outside...))

	r := Report{Nodes: s.layout.nodeNames()}
	for _, c := range append(checks, outside...) {
		r.Results = append(r.Results, c.buildResult())
	}
	return r
}

// Close deletes everything that Start created, even if ctx is canceled.
func (s *Session) Close(ctx context.Context) error {
	if s.namespace == nil {
		return nil
	}
	return s.namespace.deleteAndWait(ctx)
}

func (s *Session) logf(format string, args ...any) { fmt.Fprintf(s.cfg.Progress, format+"\n", args...) }
