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
	// UsedByLabelPrefix starts a label such as used-by.minato.io/nginx. The label marks the objects of ingress-nginx that
	// minato still needs after a switch, and an admission policy in minato's chart prevents their deletion.
	UsedByLabelPrefix = "used-by.minato.io/"
	// DeselectLabel is added to a Service's selector to keep new connections away from the ingress-nginx pods.
	DeselectLabel = "minato.io/moving"
	classLabel    = "minato.io/class"
)

// NginxController is an installation of ingress-nginx.
type NginxController struct {
	metav1.Object // a *appsv1.Deployment or a *appsv1.DaemonSet
	Selector      *metav1.LabelSelector
	Template      *corev1.PodTemplateSpec
	Flags         nginx.Flags
	Stopped       bool
	ready         bool // at least one pod is ready
	container     *corev1.Container
}

// nginxControllers returns the installations of ingress-nginx, including stopped ones.
func (c *Cluster) nginxControllers() []*NginxController {
	return c.findNginxControllers(c.ConfigMaps.Data)
}

// findNginxControllers returns the installations of ingress-nginx. Their flags may use environment variables that come
// from ConfigMaps, which it reads through configMapData.
func (w *Workloads) findNginxControllers(
	configMapData func(namespace, name string) map[string]string,
) (controllers []*NginxController) {
	add := func(o metav1.Object, selector *metav1.LabelSelector, t *corev1.PodTemplateSpec, stopped, ready bool) {
		found := installation.FindNginxContainer(&t.Spec)
		if found == nil {
			return
		}

		namespace := o.GetNamespace()
		flags := found.Flags(namespace, func(name string) map[string]string { return configMapData(namespace, name) })
		controllers = append(controllers, &NginxController{
			Object:    o,
			Selector:  selector,
			Template:  t,
			Flags:     flags,
			Stopped:   stopped,
			ready:     ready,
			container: found.Container,
		})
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

// isClientService reports whether a Service sends client traffic to the controller, and not only webhook or metrics
// requests.
func (c *NginxController) isClientService(s *corev1.Service) bool {
	return c.IsSelectedBy(s) &&
		slices.ContainsFunc(s.Spec.Ports, func(p corev1.ServicePort) bool { return c.clientTargetPort(p) != 0 })
}

// IsSelectedBy reports whether a Service selects the controller's pods, ignoring DeselectLabel in its selector.
func (c *NginxController) IsSelectedBy(s *corev1.Service) bool {
	selector := maps.Clone(s.Spec.Selector)
	delete(selector, DeselectLabel)
	return s.Namespace == c.GetNamespace() && len(selector) > 0 &&
		labels.SelectorFromSet(selector).Matches(labels.Set(c.Template.Labels))
}

// clientTargetPort returns the container port behind a Service port. It returns 0 if there is none, and for the webhook
// and metrics ports, which go away with ingress-nginx.
func (c *NginxController) clientTargetPort(p corev1.ServicePort) int32 {
	number := installation.TargetPort(c.container, p)
	if number == c.Flags.Port("validating-webhook", 0) || number == c.Flags.Port("healthz-port", 10254) {
		return 0
	}
	return number
}

// TakeOver pairs a class of minato's Ingress pods with the ingress-nginx installation that they replace.
type TakeOver struct {
	Class         string
	Deployment    *appsv1.Deployment // nil after minato was uninstalled
	Nginx         *NginxController   // nil if there is none
	Services      []*corev1.Service  // ingress-nginx's Services for client traffic
	policy        model.IngressPolicy
	minatoService *corev1.Service // in front of minato's pods; nil if it is missing
}

func (w *Workloads) ingressDeployments() []*appsv1.Deployment {
	return w.minatoWorkloads(ingressWorkloadName)
}

// ingressPolicy returns the Ingress settings from the configuration file of one of minato's pods. It ignores invalid
// values, which the pods report themselves.
func (m ConfigMaps) ingressPolicy(namespace string, pod *corev1.PodSpec) (p model.IngressPolicy) {
	boolSetter := func(field *bool) func(string) error {
		return func(value string) (err error) {
			*field, err = strconv.ParseBool(value)
			return err
		}
	}
	setters := map[string]func(string) error{
		"take-over-class":           p.AddTakeOverClasses,
		"take-over-configmap":       p.AddTakeOverConfigMaps,
		"take-over-flag":            p.AddTakeOverFlag,
		"take-over-default":         p.AddTakeOverDefault,
		"share-hosts":               boolSetter(&p.ShareHosts),
		"ssl-passthrough":           boolSetter(&p.SSLPassthrough),
		"disable-svc-external-name": boolSetter(&p.NoExternalNames),
	}

	for key, set := range setters {
		for _, value := range m.settingValues(namespace, pod, key) {
			_ = set(value)
		}
	}
	return p
}

// TakeOvers returns the Ingress classes in which minato replaces ingress-nginx, sorted by name. After minato is
// uninstalled, it still finds them by the labels that the switch left on Services.
func (c *Cluster) TakeOvers() (takeOvers []*TakeOver) {
	byClass := map[string]*TakeOver{}
	controllers := c.nginxControllers()
	// Find minato's Ingress workloads that take over a class, and the ingress-nginx that each one replaces.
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
		t.minatoService = findItem(c.Services, func(s *corev1.Service) bool { return namespacedName(s) == namespacedName(d) })
		byClass[t.Class] = t
	}

	// Add the classes whose minato pods are gone, but whose label is still on a Service of ingress-nginx.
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

// replacesController reports whether minato's pods are configured to replace this ingress-nginx, that is, with its
// ConfigMap or its --publish-service. The class alone is no proof, because any tenant can start an ingress-nginx for
// it.
func (t *TakeOver) replacesController(c *NginxController) bool {
	return slices.ContainsFunc(t.policy.TakenOverClasses(), func(class string) bool {
		// The controller must be in the namespace of the Service that minato publishes.
		if !strings.HasPrefix(t.publishedService(class), c.GetNamespace()+"/") {
			return false
		}

		configMap, _ := t.policy.ClassConfigMap(class)
		if c.Flags.Value("configmap") == configMap.String() {
			return true
		}

		service := t.classFlags(class).Value("publish-service")
		return service != "" && c.Flags.Value("publish-service") == service
	})
}

func (t *TakeOver) classFlags(class string) nginx.Flags {
	return nginx.ParseFlags(t.policy.ClassFlags(class))
}

// publishedService returns the Service whose address minato writes to the status of a class's Ingresses after the
// switch.
func (t *TakeOver) publishedService(class string) string {
	configMap, _ := t.policy.ClassConfigMap(class)
	return cmp.Or(t.classFlags(class).Value("publish-service"), configMap.String())
}

// SwitchStarted reports whether a switch has begun to point the Services at minato.
func (t *TakeOver) SwitchStarted() bool {
	return slices.ContainsFunc(t.Services, func(s *corev1.Service) bool {
		return s.Labels[UsedByLabelPrefix+t.Class] != ""
	})
}

// isPending reports whether both minato's pods and ingress-nginx exist, and ingress-nginx has not been stopped yet.
func (t *TakeOver) isPending() bool { return t.Deployment != nil && t.Nginx != nil && !t.Nginx.Stopped }

// Serves reports whether minato's pods serve an Ingress in place of ingress-nginx.
func (t *TakeOver) Serves(o *networkingv1.Ingress) bool {
	class := ingress.ClassName(o)
	return slices.ContainsFunc(t.policy.TakenOverClasses(), func(takenOver string) bool {
		return takenOver == class || (class == "" && t.classFlags(takenOver).HasBool("watch-ingress-without-class", true))
	})
}

// MapPorts maps each client port of an ingress-nginx Service to the matching port of minato's pods. It returns the
// Service ports without a match as missing.
func (t *TakeOver) MapPorts(s *corev1.Service) (mapped []discoveryv1.EndpointPort, missing []corev1.ServicePort) {
	for _, p := range s.Spec.Ports {
		number := t.Nginx.clientTargetPort(p)
		protocol := cmp.Or(p.Protocol, corev1.ProtocolTCP)
		if number == 0 {
			continue
		}

		// minato's container ports are named "http" and "https", or else by protocol and number, such as "tcp-22".
		name := strings.ToLower(string(protocol)) + "-" + strconv.Itoa(int(number))
		for scheme, defaultPort := range map[string]int32{"http": 80, "https": 443} {
			if protocol == corev1.ProtocolTCP && number == t.Nginx.Flags.Port(scheme+"-port", defaultPort) {
				name = scheme
			}
		}

		podPorts := t.Deployment.Spec.Template.Spec.Containers[0].Ports
		i := slices.IndexFunc(podPorts, func(o corev1.ContainerPort) bool { return o.Name == name })

		// Clients of a headless Service connect directly to the pods, so the port number must stay the same.
		if i < 0 || (s.Spec.ClusterIP == corev1.ClusterIPNone && podPorts[i].ContainerPort != number) {
			missing = append(missing, p)
			continue
		}
		mapped = append(mapped, discoveryv1.EndpointPort{
			Name:     &p.Name,
			Protocol: &protocol,
			Port:     &podPorts[i].ContainerPort,
		})
	}
	return mapped, missing
}

// HasLocalTrafficPolicy reports whether a Service has externalTrafficPolicy Local.
func HasLocalTrafficPolicy(s *corev1.Service) bool {
	return s.Spec.ExternalTrafficPolicy == corev1.ServiceExternalTrafficPolicyLocal
}

// MayUseCloudLB reports whether a cloud provider may implement the cluster's load balancers.
func (c *Cluster) MayUseCloudLB() bool { return slices.ContainsFunc(c.Nodes, isCloudNode) }
