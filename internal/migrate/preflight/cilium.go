package preflight

import (
	"cmp"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/utils/ptr"

	"minato/internal/model"
)

// ciliumConfigMapName is the name of Cilium's ConfigMap, in the namespace of its DaemonSet.
const ciliumConfigMapName = "cilium-config"

const ciliumPools = "ciliumloadbalancerippools.cilium.io"

// ciliumClassPrefix is the prefix of the load balancer classes that Cilium serves.
const ciliumClassPrefix = "io.cilium/"

// tcpBeLiberalSetting is the agent setting that accepts TCP packets that conntrack considers invalid, as Cilium does.
const tcpBeLiberalSetting = "conntrack-tcp-be-liberal"

func (w *Workloads) ciliumDaemonSets() []*appsv1.DaemonSet {
	return w.withoutTenantSets(w.daemonSetsOf("cilium-agent"))
}

func (c *Cluster) ciliumSetting(d *appsv1.DaemonSet, key string) string {
	return strings.ToLower(strings.TrimSpace(c.ConfigMaps.Data(d.Namespace, ciliumConfigMapName)[key]))
}

func (c *Cluster) ciliumReplacesProxy(d *appsv1.DaemonSet) bool {
	return slices.Contains([]string{"true", "strict", "probe"}, c.ciliumSetting(d, "kube-proxy-replacement"))
}

// ciliumAllocatesLBIPs reports whether Cilium's LB IPAM assigns the addresses of LoadBalancer Services without a class.
// As soon as Cilium has a pool, it removes any address that others have assigned to those Services.
func (c *Cluster) ciliumAllocatesLBIPs(d *appsv1.DaemonSet) bool {
	return len(c.CustomObjects[ciliumPools]) > 0 && c.ciliumSetting(d, "enable-lb-ipam") != "false" &&
		cmp.Or(c.ciliumSetting(d, "default-lb-service-ipam"), "lbipam") == "lbipam"
}

// ciliumAnnouncesL2 reports whether Cilium's L2 announcements are enabled for its addresses. Cilium may answer
// ARP from any node, even for a Service with externalTrafficPolicy Local.
func (c *Cluster) ciliumAnnouncesL2(d *appsv1.DaemonSet) bool {
	return c.ciliumAllocatesLBIPs(d) && c.ciliumSetting(d, "enable-l2-announcements") == "true"
}

// ciliumHoldsHealthPort reports whether Cilium listens on port 10256, the health check port of kube-proxy.
func (c *Cluster) ciliumHoldsHealthPort(d *appsv1.DaemonSet) bool {
	return c.ciliumReplacesProxy(d) &&
		strings.HasSuffix(c.ciliumSetting(d, "kube-proxy-replacement-healthz-bind-address"), ":10256")
}

func checkCilium(c *checker) {
	for _, d := range c.ciliumDaemonSets() {
		if c.ciliumAllocatesLBIPs(d) {
			checkCiliumPools(c, d)
		}
		// A Cilium that replaces kube-proxy gets its finding from checkOtherProxies.
		if c.ciliumReplacesProxy(d) {
			continue
		}

		c.addFinding(Differs, Proxy, "cilium", "Cilium translates connections from pods to ClusterIPs itself, "+
			"so minato gets only the other ones", "")
		if c.effectiveAgentSetting(tcpBeLiberalSetting) != "true" {
			c.addFinding(Differs, Proxy, "cilium-invalid",
				"Cilium accepts TCP packets that conntrack calls invalid, but minato "+
					"drops them. With native routing, that can cut connections between pods as soon as minato is installed",
				"install it with --set agent.config."+tcpBeLiberalSetting+"=true")
		}
	}
}

// checkCiliumPools reports how Cilium's LB IPAM affects minato's Ingress pods and address pools.
func checkCiliumPools(c *checker, d *appsv1.DaemonSet) {
	const advice = "agent.config.load-balancer-class=" + model.LoadBalancerClass +
		" and ingress.service.loadBalancerClass=none in the chart's values"
	c.addImplementation(LoadBalancer, "Cilium", "DaemonSet "+namespacedName(d), formatReadiness(d))

	workload := c.defaultIngressWorkload()
	runsOnAllNodes := workload != nil && workload.Kind == "DaemonSet"
	if c.ciliumAnnouncesL2(d) && !runsOnAllNodes {
		c.addFinding(Differs, Ingress, "cilium-l2",
			"Cilium's L2 announcements ignore externalTrafficPolicy: Local, so Ingresses "+
				"and Gateways fail while a node without an Ingress pod has their address",
			"set ingress.kind=DaemonSet in the chart's values, with tolerations for all announcing nodes")
	}

	if !c.ciliumServesIngressService() {
		c.addFinding(Differs, Ingress, "cilium-pools",
			"no enabled pool of Cilium has a serviceSelector that matches Service "+
				ingressWorkloadName+", so it gets no address",
			"set ingress.service.labels in the chart's values to the labels that a "+
				"pool selects. A Gateway takes them in spec.infrastructure.labels")
	}

	switch {
	case c.effectiveAgentSetting("load-balancer-class") != "":
		// The agents serve a class of their own, so they do not compete with Cilium.
	case c.AgentsServeLoadBalancers() && c.hasPools():
		c.addFinding(Blocks, LoadBalancer, "other-balancer",
			"Cilium and minato both have pools, so they replace each other's "+
				"addresses in the Services without a class", "delete the pools of one of them, or set "+advice)
	default:
		c.addFinding(Note, LoadBalancer, "other-balancer",
			"Cilium's pools serve the load balancers without a class, also those "+
				"of minato's Ingresses and Gateways if a pool's serviceSelector admits them",
			"to use minato's pools too, add loadbalancer to agent.components, and set "+advice)
	}
}

// ciliumServesIngressService reports whether an enabled Cilium pool selects the Service of minato's Ingress pods. It
// also returns true if that Service needs no address from Cilium.
func (c *Cluster) ciliumServesIngressService() bool {
	svc := c.defaultIngressService()
	// Before the installation, check the Service that the chart would create.
	if svc == nil && !c.isMinatoInstalled() {
		svc = &corev1.Service{ObjectMeta: metav1.ObjectMeta{Namespace: InstallNamespace, Name: ingressWorkloadName}}
	} else if svc == nil || !needsCiliumAddress(svc) {
		return true
	}

	// Cilium lets pools select a Service by its namespace and name, through these two extra labels.
	serviceLabels := labels.Merge(svc.Labels,
		labels.Set{"io.kubernetes.service.namespace": svc.Namespace, "io.kubernetes.service.name": svc.Name})
	return slices.ContainsFunc(c.CustomObjects[ciliumPools], func(o unstructured.Unstructured) bool {
		var pool struct {
			Spec struct {
				ServiceSelector metav1.LabelSelector `json:"serviceSelector"`
				Disabled        bool                 `json:"disabled"`
			} `json:"spec"`
		}
		if err := runtime.DefaultUnstructuredConverter.FromUnstructured(o.Object, &pool); err != nil {
			return false
		}
		return !pool.Spec.Disabled && selectorMatches(&pool.Spec.ServiceSelector, serviceLabels)
	})
}

// needsCiliumAddress reports whether svc is a LoadBalancer Service with no class or with one of Cilium's classes.
func needsCiliumAddress(svc *corev1.Service) bool {
	class := ptr.Deref(svc.Spec.LoadBalancerClass, ciliumClassPrefix)
	return svc.Spec.Type == corev1.ServiceTypeLoadBalancer && strings.HasPrefix(class, ciliumClassPrefix)
}
