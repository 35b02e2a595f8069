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

// Session keeps the pods and Services between rounds of probes, also while nodes restart. It is for one goroutine.
type Session struct {
	cfg       Config
	api       kubernetes.Interface
	namespace *namespace
	layout    layout
	reached   map[netip.Addr]bool // addresses of nodes that have ever answered this machine
}

// Start creates the namespace, the Services and the pods, and waits until they run. After an error nothing is left.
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
	api, err := kube.NewCommandClient(config)
	if err != nil {
		return nil, fmt.Errorf("connect to the API: %w", err)
	}

	s := &Session{cfg: cfg, api: api, reached: map[netip.Addr]bool{}}
	if err := s.start(ctx); err != nil {
		return nil, errors.Join(err, s.Close(ctx))
	}
	return s, nil
}

func (s *Session) start(ctx context.Context) error {
	s.say("checking the cluster at %s", s.cfg.REST.Host)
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

	s.namespace = newNamespace(s.api, s.say)
	s.layout = layout{
		namespace:    s.namespace.name,
		proxy:        readProxySettings(ctx, s.api),
		ingressClass: s.cfg.IngressClass,
		services:     map[string]*corev1.Service{},
		missing:      map[string]string{},
	}

	s.layout.proxy.MasqueradeAll = s.layout.proxy.MasqueradeAll || s.cfg.MasqueradeAll
	if image.namespace != "" {
		s.layout.proxy.readAgent(ctx, s.api, image.namespace)
	}

	for i, n := range nodes {
		s.layout.sites = append(s.layout.sites, &site{index: i, name: n.Name, extra: s.cfg.ExtraNodeAddresses[n.Name]})
	}

	s.say("starting pods of %s on %s, in the namespace %s", image.name, strings.Join(s.layout.nodes(), ", "),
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
	if err := s.survey(ctx, true); err != nil {
		return err
	}

	if err := s.createAlias(ctx); err != nil {
		return err
	}
	if err := s.awaitAddresses(ctx); err != nil {
		return err
	}
	return s.createDirect(ctx)
}

// Namespace returns the temporary namespace.
func (s *Session) Namespace() string { return s.namespace.name }

// Probe runs all probes. It first waits for pods that are restarting.
func (s *Session) Probe(ctx context.Context) (Report, error) {
	if !s.layout.fresh {
		if err := s.survey(ctx, false); err != nil {
			return Report{}, err
		}
	}

	s.layout.fresh = false
	before := s.layout.podAddresses()
	r := s.probe(ctx)
	if r.OK() || ctx.Err() != nil {
		return r, ctx.Err()
	}

	// Just after a node has restarted, the API still has the old addresses of its pods.
	if waiting, err := s.readPods(ctx, false, 0); waiting == nil && err == nil && s.layout.podAddresses() != before {
		s.say("pods have got new addresses; probing again")
		if err := s.survey(ctx, false); err != nil {
			return Report{}, err
		}
		r = s.probe(ctx)
	}
	return r, ctx.Err()
}

func (s *Session) probe(ctx context.Context) Report {
	run := runner{observe: s.observe, layout: &s.layout, settle: s.cfg.SettleTimeout, say: s.say}
	checks := planInside(&s.layout)
	s.say("running %s from pods and nodes", plural.Count(len(checks), "probe"))

	// A connection to a Service that is not programmed yet is lost, just like one that has to be dropped. So the probes
	// that need an answer come first.
	first, later := split(checks)
	run.settleAll(ctx, first)
	outside := planOutside(&s.layout, s.findEntrances(ctx))
	if len(outside) > 1 {
		s.say("running %s from outside", plural.Count(len(outside), "probe"))
	}

	run.settleAll(ctx, append(later, outside...))
	r := Report{Nodes: s.layout.nodes()}
	for _, c := range append(checks, outside...) {
		r.Results = append(r.Results, c.result())
	}
	return r
}

// Close deletes all that Start has created, even if ctx has ended.
func (s *Session) Close(ctx context.Context) error {
	if s.namespace == nil {
		return nil
	}
	return s.namespace.delete(ctx)
}

func (s *Session) say(format string, args ...any) { fmt.Fprintf(s.cfg.Progress, format+"\n", args...) }
