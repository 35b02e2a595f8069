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

// replacement is the minato installation that would run in place of one ingress-nginx.
type replacement struct {
	*installation.Controller
	config                ClassConfig
	snapshot              *model.Snapshot
	plan                  *route.Plan
	sharedBackendFindings map[model.IngressName]model.Finding // see findSharedBackends
	configMapUnreadReason string                              // why ingress-nginx's ConfigMap was not read
	unreadParts           []string                            // other unread parts of the installation
}

// planReplacement chooses the settings for the replacement of a controller, and plans its routes with them.
func (m migrator) planReplacement(ctx context.Context, c *installation.Controller) (*replacement, error) {
	rp := &replacement{
		Controller: c,
		config: ClassConfig{
			Class:      strings.Join(c.Classes, ","),
			Flags:      flagsToKeep(c),
			ShareHosts: m.userPolicy.ShareHosts || sharesHosts(c),
		},
	}

	// loadPreview sets rp.snapshot to what minato's pods would see with the settings in rp.config so far.
	loadPreview := func() error {
		policy, err := rp.config.parsePolicy()
		if err != nil {
			return fmt.Errorf("read the flags of %s: %w", rp.displayName(), err)
		}
		preview, err := m.Preview(ctx, rp.mainClass(), policy)
		rp.snapshot = preview.Snapshot
		rp.configMapUnreadReason = cmp.Or(rp.configMapUnreadReason, preview.ConfigMapSearchError)
		return err
	}

	// Find the name of the controller's ConfigMap.
	name, userNamed := m.userPolicy.ClassConfigMap(rp.mainClass())
	switch {
	// The user has named it with --take-over-configmap.
	case userNamed:
	case strings.Contains(c.Flags.Value("configmap"), "$"): // the ConfigMap is unknown, and may restrict access
		rp.configMapUnreadReason = "flag --configmap has a variable whose value is unknown; " +
			"name it with --take-over-configmap"
	case c.Workload != "":
		name, _ = model.ParseObjectName(c.Flags.Value("configmap")) // ingress-nginx also ignores an invalid name
	default: // search for it, as minato's pods would
		if err := loadPreview(); err != nil {
			return nil, err
		}
		name = cmp.Or(rp.snapshot.TakenOverConfig(rp.mainClass()), &model.ProxyConfig{}).ConfigMap
	}

	// If no Deployment or DaemonSet of ingress-nginx was found, its Service can only be guessed.
	if c.Workload == "" {
		m.AssumeService(c, name)
	}
	// The value "none" keeps minato from searching for a ConfigMap. The real name overwrites it below, if one is found.
	if userNamed || (c.Workload != "" && rp.configMapUnreadReason == "") {
		rp.config.ConfigMap = "none"
	}

	var data map[string]string
	if name != (model.ObjectName{}) {
		configMap, err := m.ConfigMap(ctx, name)
		if err != nil {
			return nil, err
		}
		data = configMap.Data
		rp.configMapUnreadReason = configMap.UnreadReason
		if !configMap.Missing || userNamed {
			rp.config.ConfigMap = name.String()
		}
	}

	// Keep ingress-nginx's default limit for request bodies, unless the ConfigMap sets one.
	if _, has := data[bodySizeKey]; !has {
		rp.config.Defaults = []string{bodySizeKey + "=1m"}
	}
	// minato takes over Ingresses by class, so it takes over no settings from a controller without a class.
	if len(c.Classes) == 0 {
		rp.config = ClassConfig{}
	}
	if err := loadPreview(); err != nil {
		return nil, err
	}

	rp.plan = route.New(rp.snapshot)
	rp.sharedBackendFindings = rp.findSharedBackends()
	if c.Workload == "" && m.WorkloadsUnreadable {
		rp.unreadParts = append(rp.unreadParts, "the flags and Services of its controller, because the pods were not read")
	}

	// Note the other ConfigMaps that the settings refer to, if they cannot be read.
	proxyConfig := cmp.Or(rp.snapshot.TakenOverConfig(rp.mainClass()), &model.ProxyConfig{})
	for _, name := range proxyConfig.ReferencedConfigMaps {
		configMap, err := m.ConfigMap(ctx, name)
		if err != nil {
			return nil, err
		}
		if configMap.UnreadReason != "" {
			rp.unreadParts = append(rp.unreadParts,
				fmt.Sprintf("the content of ConfigMap %s (%s)", name, configMap.UnreadReason))
		}
	}
	return rp, nil
}

// bodySizeKey is the only ConfigMap key whose default differs between ingress-nginx and minato.
const bodySizeKey = "proxy-body-size"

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

func (rp *replacement) mainClass() string {
	if len(rp.Classes) == 0 {
		return "-" // matches no Ingress
	}
	return rp.Classes[0]
}

func (rp *replacement) displayName() string {
	return cmp.Or(rp.Workload, fmt.Sprintf("the controller of class %q", rp.mainClass()))
}

// skipsNamespace reports whether the controller serves the class, but ignores the namespace because of
// --watch-namespace.
func (rp *replacement) skipsNamespace(class, namespace string) bool {
	only := rp.Flags.Value("watch-namespace")
	return slices.Contains(rp.Classes, class) && only != "" && only != namespace
}

// takesOver reports whether minato takes over the class of an Ingress. An ingress-nginx flag may still exclude the
// Ingress.
func (rp *replacement) takesOver(i *model.Ingress) bool {
	planned := rp.snapshot.Ingress(i.Name)
	return planned != nil && planned.TakenOver
}

func (rp *replacement) serves(i *model.Ingress) bool {
	planned := rp.snapshot.Ingress(i.Name)
	return planned != nil && planned.Served
}

func (rp *replacement) failsClosed(i *model.Ingress) bool {
	return rp.plan.Findings(i.Name).Has(model.Closed)
}
