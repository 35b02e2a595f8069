// Package installation reads the installations of ingress-nginx in a cluster or in manifests, and computes the
// snapshots that minato would have in their place.
//
//	cluster or files ─► Cluster ─► Controllers, with their flags, classes and Services
//	                       └─► source.Load, with the components of an Ingress pod ─► model.Snapshot
//
// The package never writes. An object that may exist but cannot be read is replaced by a harmless placeholder, and
// Cluster.UnreadObjects lists it.
package installation

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"minato/internal/gather/manifest"
	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/ingress"
	"minato/internal/source/kube"
	"minato/internal/text/plural"
)

// Cluster holds the Ingresses of a cluster and the objects on which they depend.
type Cluster struct {
	// Controllers are the installations of ingress-nginx. If none was found, one is assumed for each class.
	Controllers []*Controller
	Ingresses   []*model.Ingress // without controller defaults, sorted by name
	// WorkloadsUnreadable is true if the account may not list pods, so an ingress-nginx may have been missed.
	WorkloadsUnreadable bool

	apiIngresses  []*networkingv1.Ingress
	classes       map[string]*networkingv1.IngressClass
	services      []*corev1.Service
	workloads     []*workload
	pods          []*workload
	listedObjects source.MemoryReader // the Ingresses, IngressClasses and Services, as a reader for Preview

	reader       source.Reader // reads ConfigMaps and Secrets on demand
	unreadReason string        // the reason to report when reader cannot see an object

	mu          sync.Mutex
	unreadNames map[kindAndReason][]string // a nil slice means that no object of the kind could be listed
}

type kindAndReason struct{ kind, reason string }

// The reasons for which an object is not read.
const (
	reasonForbidden  = "not allowed for this account"
	ReasonNotInFiles = "not in the files"
)

func newCluster(r source.Reader, whyUnread string) *Cluster {
	return &Cluster{
		reader:        r,
		unreadReason:  whyUnread,
		classes:       map[string]*networkingv1.IngressClass{},
		listedObjects: source.MemoryReader{},
		unreadNames:   map[kindAndReason][]string{},
	}
}

// FromCluster reads a cluster. The account must be allowed to list its Ingresses and Services.
func FromCluster(ctx context.Context, client kube.API) (*Cluster, error) {
	if _, err := client.Discovery().ServerVersion(); err != nil {
		return nil, fmt.Errorf("connect to the cluster's API: %w", err)
	}

	c := newCluster(kube.ClientReader(client), reasonForbidden)
	var missing []string
	kinds := []source.Kind{
		source.IngressKind, source.ServiceKind, source.IngressClassKind,
		source.DeploymentKind, source.DaemonSetKind, source.PodKind,
	}
	for _, k := range kinds {
		err := c.reader.Each(ctx, k, source.Query{}, func(o source.Object) { c.addObject(o) })
		switch {
		case err == nil:
		case !source.IsUnreadable(err):
			return nil, fmt.Errorf("read the %s of the cluster: %w", k.Resource, err)
		case k.IsOneOf(source.IngressKind, source.ServiceKind):
			missing = append(missing, k.Resource)
		default:
			// The other kinds are optional. A nil slice records that the kind could not be listed at all.
			c.unreadNames[kindAndReason{k.Resource, reasonForbidden}] = nil
			c.WorkloadsUnreadable = c.WorkloadsUnreadable || k.IsOneOf(source.PodKind)
		}
	}

	if len(missing) > 0 {
		return nil, fmt.Errorf("this account may not read the %s of the whole cluster; an administrator can allow it with "+
			"a ClusterRole: kubectl create clusterrole minato-migrate --verb=get,list --resource=%s",
			strings.Join(missing, " and "), strings.Join(missing, ","))
	}
	return c, c.findControllers(ctx)
}

// FromManifests returns the cluster that applying the manifests would create.
func FromManifests(ctx context.Context, set *manifest.Set) (*Cluster, error) {
	declared := set.DeclaredObjects()
	c := newCluster(manifestReader{source.NewMemoryReader(declared)}, ReasonNotInFiles)
	for _, o := range declared {
		c.addObject(o)
	}

	for _, name := range slices.Sorted(maps.Keys(c.classes)) {
		if c.classes[name].Annotations[networkingv1.AnnotationIsDefaultIngressClass] != "true" {
			continue
		}
		for _, i := range c.apiIngresses { // like the API server, apply the default class only to new Ingresses
			if i.CreationTimestamp.IsZero() && ingress.ClassName(i) == "" {
				i.Spec.IngressClassName = &name
			}
		}
	}
	return c, c.findControllers(ctx)
}

// addObject stores an object. It ignores irrelevant kinds, and workloads that do not run ingress-nginx.
func (c *Cluster) addObject(o runtime.Object) {
	switch o := o.(type) {
	case *networkingv1.Ingress:
		c.apiIngresses = append(c.apiIngresses, o)
		c.listedObjects.Put(o)
	case *networkingv1.IngressClass:
		c.classes[o.Name] = o
		c.listedObjects.Put(o)
	case *corev1.Service:
		c.services = append(c.services, o)
		c.listedObjects.Put(o)
	case *appsv1.Deployment:
		c.workloads = appendIfNginx(c.workloads, workload{
			kind:     "Deployment",
			name:     model.NameOf(o),
			template: o.Spec.Template,
			replicas: o.Spec.Replicas,
		})
	case *appsv1.StatefulSet:
		c.workloads = appendIfNginx(c.workloads, workload{
			kind:     "StatefulSet",
			name:     model.NameOf(o),
			template: o.Spec.Template,
			replicas: o.Spec.Replicas,
		})
	case *appsv1.DaemonSet:
		c.workloads = appendIfNginx(c.workloads, workload{
			kind:     kindDaemonSet,
			name:     model.NameOf(o),
			template: o.Spec.Template,
			replicas: new(o.Status.DesiredNumberScheduled),
		})
	case *corev1.Pod:
		if !kube.IsPodFinished(o) {
			c.pods = appendIfNginx(c.pods, workload{
				kind:     "Pod",
				name:     model.NameOf(o),
				template: corev1.PodTemplateSpec{ObjectMeta: o.ObjectMeta, Spec: o.Spec},
				replicas: new(int32(1)),
			})
		}
	}
}

// ClassController returns spec.controller of an IngressClass, or "" if there is no such class.
func (c *Cluster) ClassController(class string) string {
	if o := c.classes[class]; o != nil {
		return o.Spec.Controller
	}
	return ""
}

// ConfigMap is the result of reading a ConfigMap.
type ConfigMap struct {
	Data         map[string]string
	Missing      bool   // it does not exist
	UnreadReason string // why it could not be read; empty if it was read
}

// ConfigMap reads a ConfigMap. A ConfigMap that is missing or unreadable is not an error.
func (c *Cluster) ConfigMap(ctx context.Context, name model.ObjectName) (ConfigMap, error) {
	result := ConfigMap{Missing: true}
	k := source.ConfigMapKind
	q := source.QueryByName(name)
	err := c.reader.Each(ctx, k, q, func(o source.Object) { result = ConfigMap{Data: o.(*corev1.ConfigMap).Data} })
	if source.IsUnreadable(err) {
		c.MarkUnread(k.Name, name, c.unreadReason)
		return ConfigMap{UnreadReason: c.unreadReason}, nil
	}
	if err != nil {
		return result, q.WrapError(k, err)
	}
	return result, nil
}

// MarkUnread records that an object could not be read, for UnreadObjects.
func (c *Cluster) MarkUnread(kind string, name model.ObjectName, why string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	k := kindAndReason{kind, why}
	c.unreadNames[k] = append(c.unreadNames[k], name.String())
}

// UnreadObjects names the objects that were needed so far and could not be read, with the reasons.
func (c *Cluster) UnreadObjects() (lines []string) {
	const maxNames = 8
	c.mu.Lock()
	defer c.mu.Unlock()

	for k, names := range c.unreadNames {
		names = slices.Compact(slices.Sorted(slices.Values(names)))
		names = plural.Truncate(names, maxNames)
		lines = append(lines, strings.TrimSpace(k.kind+" "+strings.Join(names, ", "))+": "+k.reason)
	}
	slices.Sort(lines)
	return lines
}

// HasUnread reports whether a kind could not be listed at all, or any of the given objects could not be read.
func (c *Cluster) HasUnread(kind string, objects ...model.ObjectName) bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	names, recorded := c.unreadNames[kindAndReason{kind, c.unreadReason}]
	if recorded && names == nil {
		return true
	}
	return slices.ContainsFunc(objects, func(n model.ObjectName) bool { return slices.Contains(names, n.String()) })
}
