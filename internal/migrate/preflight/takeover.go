package preflight

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"minato/internal/gather/installation"
	"minato/internal/model"
	"minato/internal/source/ingress"
	"minato/internal/source/nginx"
)

const (
	// UsedByLabelPrefix, followed by a class, is the label of the objects of ingress-nginx that minato needs after a
	// switch. A policy of the chart keeps them from being deleted.
	UsedByLabelPrefix = "used-by.minato.io/"
	// FenceLabel is a key in the selector of a Service while the pods of ingress-nginx are to get no connections.
	FenceLabel = "minato.io/moving"
	classLabel = "minato.io/class"
)

// NginxController is an installation of ingress-nginx.
type NginxController struct {
	metav1.Object // a *appsv1.Deployment or a *appsv1.DaemonSet
	Selector      *metav1.LabelSelector
	Template      *corev1.PodTemplateSpec
	Flags         nginx.Flags
	Stopped       bool
	ready         bool // it has a ready pod
	container     *corev1.Container
}

// nginxControllers returns the installations of ingress-nginx, also stopped ones.
func (c *Cluster) nginxControllers() []*NginxController {
	return c.findNginxControllers(c.ConfigMaps.Data)
}

// findNginxControllers takes the ConfigMaps with the variables of their flags from data.
func (w *Workloads) findNginxControllers(configMapData func(namespace, name string) map[string]string) (controllers []*NginxController) {
	add := func(o metav1.Object, selector *metav1.LabelSelector, t *corev1.PodTemplateSpec, stopped, ready bool) {
		if p := installation.FindNginxContainer(&t.Spec); p != nil {
			flags := p.Flags(o.GetNamespace(), func(name string) map[string]string { return configMapData(o.GetNamespace(), name) })
			controllers = append(controllers, &NginxController{o, selector, t, flags, stopped, ready, p.Container})
		}
	}

	for i := range w.Deployments {
		d := &w.Deployments[i]
		add(d, d.Spec.Selector, &d.Spec.Template, Replicas(d) == 0, hasReadyPod(d))
	}

	for i := range w.DaemonSets {
		d := &w.DaemonSets[i]
		add(d, d.Spec.Selector, &d.Spec.Template, IsStopped(d), d.Status.NumberReady > 0)
	}
	return controllers
}

// isClientService reports whether a Service is one for clients, and not only for the webhook or the metrics.
func (c *NginxController) isClientService(s *corev1.Service) bool {
	return c.IsSelectedBy(s) &&
		slices.ContainsFunc(s.Spec.Ports, func(p corev1.ServicePort) bool { return c.clientTargetPort(p) != 0 })
}

// IsSelectedBy reports whether a Service leads to the pods, or would without the Fence.
func (c *NginxController) IsSelectedBy(s *corev1.Service) bool {
	selector := maps.Clone(s.Spec.Selector)
	delete(selector, FenceLabel)
	return s.Namespace == c.GetNamespace() && len(selector) > 0 &&
		labels.SelectorFromSet(selector).Matches(labels.Set(c.Template.Labels))
}

// clientTargetPort returns the port of the pods to which clients of a Service's port get. It is 0 if there is none, and for the
// ports of the webhook and of the metrics, which end with ingress-nginx.
func (c *NginxController) clientTargetPort(p corev1.ServicePort) int32 {
	number := installation.TargetPort(c.container, p)
	if number == c.Flags.Port("validating-webhook", 0) || number == c.Flags.Port("healthz-port", 10254) {
		return 0
	}
	return number
}

// TakeOver is a class of minato's Ingress pods, with the installation of ingress-nginx that they replace.
type TakeOver struct {
	Class        string
	Deployment   *appsv1.Deployment // nil after minato was uninstalled
	Nginx        *NginxController   // nil if there is none
	Services     []*corev1.Service  // that lead clients to Old, or did before the switch
	policy       model.IngressPolicy
	proxyService *corev1.Service // of Pods; nil if it is missing
}

// ingressDeployments returns the workloads of minato's Ingress pods.
func (w *Workloads) ingressDeployments() []*appsv1.Deployment { return w.minatoWorkloads(ingressName) }

// ingressPolicy returns the settings of HTTP proxies. The pods themselves report invalid ones.
func (m ConfigMaps) ingressPolicy(namespace string, pod *corev1.PodSpec) (p model.IngressPolicy) {
	boolean := func(field *bool) func(string) error {
		return func(v string) (err error) { *field, err = strconv.ParseBool(v); return err }
	}

	for key, add := range map[string]func(string) error{
		"take-over-class":           p.AddTakeOverClasses,
		"take-over-configmap":       p.AddTakeOverConfigMaps,
		"take-over-flag":            p.AddTakeOverFlag,
		"take-over-default":         p.AddTakeOverDefault,
		"share-hosts":               boolean(&p.ShareHosts),
		"ssl-passthrough":           boolean(&p.SSLPassthrough),
		"disable-svc-external-name": boolean(&p.NoExternalNames),
	} {
		for _, value := range m.settingValues(namespace, pod, key) {
			_ = add(value)
		}
	}
	return p
}

// TakeOvers returns the classes that take over from ingress-nginx, and those that a switch has left traces of.
func (c *Cluster) TakeOvers() (takeOvers []*TakeOver) {
	byClass := map[string]*TakeOver{}
	controllers := c.nginxControllers()
	for _, d := range c.ingressDeployments() {
		t := &TakeOver{
			Class:      d.Spec.Template.Labels[classLabel],
			Deployment: d,
			policy:     c.ConfigMaps.ingressPolicy(d.Namespace, &d.Spec.Template.Spec),
		}
		if len(t.policy.TakenOverClasses()) == 0 {
			continue
		}
		if i := slices.IndexFunc(controllers, t.replacesController); i >= 0 {
			t.Nginx = controllers[i]
		}
		t.proxyService, byClass[t.Class] = findItem(c.Services, func(s *corev1.Service) bool { return namespacedName(s) == namespacedName(d) }), t
	}

	for i := range c.Services {
		s := &c.Services[i]
		for key := range s.Labels {
			class, moved := strings.CutPrefix(key, UsedByLabelPrefix)
			if !moved || byClass[class] != nil {
				continue
			}
			if i := slices.IndexFunc(controllers, func(o *NginxController) bool { return o.isClientService(s) }); i >= 0 {
				byClass[class] = &TakeOver{Class: class, Nginx: controllers[i]}
			}
		}
	}

	for _, class := range slices.Sorted(maps.Keys(byClass)) {
		t := byClass[class]
		if t.Nginx != nil {
			t.Services = filterItems(c.Services, t.Nginx.isClientService)
		}
		takeOvers = append(takeOvers, t)
	}
	return takeOvers
}

// replacesController reports whether the settings of the pods name the ConfigMap or the Service of an installation. A class is
// not enough, because anybody can start an ingress-nginx for it.
func (t *TakeOver) replacesController(c *NginxController) bool {
	return slices.ContainsFunc(t.policy.TakenOverClasses(), func(class string) bool {
		configMap, _ := t.policy.ClassConfigMap(class)
		service := t.classFlags(class).Value("publish-service")
		return strings.HasPrefix(t.publishedService(class), c.GetNamespace()+"/") &&
			(c.Flags.Value("configmap") == configMap.String() || (service != "" && c.Flags.Value("publish-service") == service))
	})
}

func (t *TakeOver) classFlags(class string) nginx.Flags {
	return nginx.ParseFlags(t.policy.ClassFlags(class))
}

// publishedService returns the Service whose address minato gives the Ingresses of a class after the switch.
func (t *TakeOver) publishedService(class string) string {
	configMap, _ := t.policy.ClassConfigMap(class)
	return cmp.Or(t.classFlags(class).Value("publish-service"), configMap.String())
}

// SwitchStarted reports whether a switch has begun to lead the Services to minato.
func (t *TakeOver) SwitchStarted() bool {
	return slices.ContainsFunc(t.Services, func(s *corev1.Service) bool {
		return s.Labels[UsedByLabelPrefix+t.Class] != ""
	})
}

// isPending reports whether a switch has still to stop ingress-nginx.
func (t *TakeOver) isPending() bool { return t.Deployment != nil && t.Nginx != nil && !t.Nginx.Stopped }

// Serves reports whether minato's pods serve an Ingress in the place of ingress-nginx.
func (t *TakeOver) Serves(o *networkingv1.Ingress) bool {
	class := ingress.ClassName(o)
	return slices.ContainsFunc(t.policy.TakenOverClasses(), func(takenOver string) bool {
		return takenOver == class || (class == "" && t.classFlags(takenOver).HasBool("watch-ingress-without-class", true))
	})
}

// MapPorts returns the ports of minato's pods for those of a Service, and the ports of the Service that they lack.
func (t *TakeOver) MapPorts(s *corev1.Service) (mapped []discoveryv1.EndpointPort, missing []corev1.ServicePort) {
	for _, p := range s.Spec.Ports {
		number := t.Nginx.clientTargetPort(p)
		protocol := cmp.Or(p.Protocol, corev1.ProtocolTCP)
		if number == 0 {
			continue
		}

		name := strings.ToLower(string(protocol)) + "-" + strconv.Itoa(int(number))
		for scheme, defaultPort := range map[string]int32{"http": 80, "https": 443} {
			if protocol == corev1.ProtocolTCP && number == t.Nginx.Flags.Port(scheme+"-port", defaultPort) {
				name = scheme
			}
		}

		podPorts := t.Deployment.Spec.Template.Spec.Containers[0].Ports
		i := slices.IndexFunc(podPorts, func(o corev1.ContainerPort) bool { return o.Name == name })

		// The clients of a headless Service connect to the pods themselves.
		if i < 0 || (s.Spec.ClusterIP == corev1.ClusterIPNone && podPorts[i].ContainerPort != number) {
			missing = append(missing, p)
			continue
		}
		mapped = append(mapped, discoveryv1.EndpointPort{Name: &p.Name, Protocol: &protocol, Port: &podPorts[i].ContainerPort})
	}
	return mapped, missing
}

// HasLocalTrafficPolicy reports whether a node passes the connections of a Service only to its own pods.
func HasLocalTrafficPolicy(s *corev1.Service) bool {
	return s.Spec.ExternalTrafficPolicy == corev1.ServiceExternalTrafficPolicyLocal
}

// MayUseCloudLB reports whether the load balancers of the cluster may be those of a cloud.
func (c *Cluster) MayUseCloudLB() bool { return slices.ContainsFunc(c.Nodes, isCloudNode) }
