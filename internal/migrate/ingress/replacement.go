package ingress

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"minato/internal/gather/installation"
	"minato/internal/model"
	"minato/internal/route"
)

// successor is the minato that would run in place of an ingress-nginx.
type successor struct {
	*installation.Controller
	config   ClassConfig
	snapshot *model.Snapshot
	plan     *route.Plan
	shared   map[model.IngressName]model.Finding // see sharedBackends
	unread   string                              // why the ConfigMap of ingress-nginx is unknown
	unknown  []string                            // other parts of the installation that were not read
}

// succeed chooses the settings for the successor of a controller, and tries them.
func (m migrator) succeed(ctx context.Context, c *installation.Controller) (*successor, error) {
	s := &successor{
		Controller: c,
		config: ClassConfig{
			Class:      strings.Join(c.Classes, ","),
			Flags:      flagsToKeep(c),
			ShareHosts: m.chosen.ShareHosts || sharesHosts(c),
		},
	}

	try := func() error {
		policy, err := s.config.policy()
		if err != nil {
			return fmt.Errorf("read the flags of %s: %w", s.title(), err)
		}
		preview, err := m.Preview(ctx, s.mainClass(), policy)
		s.snapshot = preview.Snapshot
		s.unread = cmp.Or(s.unread, preview.ConfigMapSearchError)
		return err
	}

	name, named := m.chosen.ClassConfigMap(s.mainClass())
	switch {
	case named:
	case strings.Contains(c.Flags.Value("configmap"), "$"): // "none" could drop its protection
		s.unread = "flag --configmap has a variable whose value is unknown; name it with --take-over-configmap"
	case c.Workload != "":
		name, _ = model.ParseObjectName(c.Flags.Value("configmap")) // with an invalid name, ingress-nginx finds none either
	default: // minato looks for it
		if err := try(); err != nil {
			return nil, err
		}
		name = cmp.Or(s.snapshot.TakenOverConfig(s.mainClass()), &model.ProxyConfig{}).ConfigMap
	}

	if c.Workload == "" {
		m.AssumeService(c, name)
	}
	if named || (c.Workload != "" && s.unread == "") {
		s.config.ConfigMap = "none"
	}

	var data map[string]string
	if name != (model.ObjectName{}) {
		found, err := m.ConfigMap(ctx, name)
		if err != nil {
			return nil, err
		}
		data = found.Data
		s.unread = found.UnreadReason
		if !found.Missing || named {
			s.config.ConfigMap = name.String()
		}
	}

	if _, has := data[bodySize]; !has {
		s.config.Defaults = []string{bodySize + "=1m"}
	}
	if len(c.Classes) == 0 {
		s.config = ClassConfig{}
	}
	if err := try(); err != nil {
		return nil, err
	}

	s.plan = route.New(s.snapshot)
	s.shared = s.sharedBackends()
	if c.Workload == "" && m.WorkloadsUnreadable {
		s.unknown = append(s.unknown, "the flags and Services of its controller, because the pods were not read")
	}

	for _, name := range cmp.Or(s.snapshot.TakenOverConfig(s.mainClass()), &model.ProxyConfig{}).ReferencedConfigMaps {
		if found, err := m.ConfigMap(ctx, name); err != nil {
			return nil, err
		} else if found.UnreadReason != "" {
			s.unknown = append(s.unknown, fmt.Sprintf("the content of ConfigMap %s (%s)", name, found.UnreadReason))
		}
	}
	return s, nil
}

// bodySize is the only key whose default in ingress-nginx is not that of minato.
const bodySize = "proxy-body-size"

// sharesHosts reports whether Ingresses of several namespaces have rules for the same host.
func sharesHosts(c *installation.Controller) bool {
	namespaces := map[string]string{}
	for name, i := range c.Ingresses {
		for _, r := range i.Rules {
			if other, seen := namespaces[r.Host]; seen && other != name.Namespace && r.Host != "" {
				return true
			}
			namespaces[r.Host] = name.Namespace
		}
	}
	return false
}

func (s *successor) mainClass() string {
	if len(s.Classes) == 0 {
		return "-" // no Ingress has it
	}
	return s.Classes[0]
}

func (s *successor) title() string {
	return cmp.Or(s.Workload, fmt.Sprintf("the controller of class %q", s.mainClass()))
}

func (s *successor) skipsNamespace(class, namespace string) bool {
	only := s.Flags.Value("watch-namespace")
	return slices.Contains(s.Classes, class) && only != "" && only != namespace
}

// takes reports whether the class of an Ingress is taken over. A flag of ingress-nginx may still leave it out.
func (s *successor) takes(i *model.Ingress) bool {
	then := s.snapshot.Ingress(i.Name)
	return then != nil && then.TakenOver
}

func (s *successor) serves(i *model.Ingress) bool {
	then := s.snapshot.Ingress(i.Name)
	return then != nil && then.Served
}

func (s *successor) closes(i *model.Ingress) bool { return s.plan.Findings(i.Name).Has(model.Closed) }
