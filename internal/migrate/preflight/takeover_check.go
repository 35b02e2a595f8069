package preflight

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"

	"minato/internal/migrate/ingress"
	"minato/internal/model"
	"minato/internal/source"
)

// TakeOverCheck holds what is read from the cluster to check an Ingress class before its switch from ingress-nginx.
type TakeOverCheck struct {
	ingress.CutoverImpact
	nginxNodes  []string // nodes with a running ingress-nginx pod
	minatoNodes []string // nodes with a running minato Ingress pod
}

// readTakeOverCheck reads the pods and routes of a pending take-over. It returns nil if any of them cannot be read.
func (c *Cluster) readTakeOverCheck(ctx context.Context, client kubernetes.Interface, t *TakeOver) *TakeOverCheck {
	listNodes := func(namespace string, selector *metav1.LabelSelector) (names []string, ok bool) {
		options := metav1.ListOptions{LabelSelector: metav1.FormatLabelSelector(selector)}
		pods, err := client.CoreV1().Pods(namespace).List(ctx, options)
		if !c.readSucceeded("the pods in namespace "+namespace, err) {
			return nil, false
		}

		for _, p := range pods.Items {
			if isPodRunning(&p) && p.DeletionTimestamp == nil {
				names = append(names, p.Spec.NodeName)
			}
		}
		slices.Sort(names)
		return slices.Compact(names), true
	}

	nginxNodes, nginxRead := listNodes(t.Nginx.GetNamespace(), t.Nginx.Selector)
	minatoNodes, minatoRead := listNodes(t.Deployment.Namespace, t.Deployment.Spec.Selector)
	verdict, err := ingress.CheckCutover(ctx, client, ingress.Cutover{
		NginxWorkload: model.NameOf(t.Nginx),
		Class:         t.Class,
		Policy:        t.policy,
	})
	if !c.readSucceeded("the routes of class "+t.Class, err) || !nginxRead || !minatoRead {
		return nil
	}
	return &TakeOverCheck{CutoverImpact: verdict, nginxNodes: nginxNodes, minatoNodes: minatoNodes}
}

// takeOverChecker checks the switch of one Ingress class from ingress-nginx to minato.
type takeOverChecker struct {
	*checker
	*TakeOver
	*TakeOverCheck
}

func (c takeOverChecker) addClassFinding(level Level, topic, text, advice string) {
	c.report.Findings = append(c.report.Findings, Finding{
		Level:     level,
		Component: Ingress,
		Class:     c.Class,
		Topic:     topic,
		Text:      "class " + c.Class + ": " + text,
		Advice:    advice,
	})
}

func (c takeOverChecker) chartValuePath(key string) string {
	return "ingress.classes." + c.Class + "." + key
}

// checkTakeOvers reports the state of each take-over, and runs the detailed checks on the pending ones.
func checkTakeOvers(parent *checker) {
	for _, t := range parent.TakeOvers() {
		c := takeOverChecker{checker: parent, TakeOver: t, TakeOverCheck: parent.TakeOverChecks[t.Class]}
		switch {
		case t.Deployment == nil:
			c.addClassFinding(Differs, "uninstalled",
				"Service "+namespacedName(t.Services[0])+" points at minato pods that no longer exist",
				"run `minato migrate cluster --revert ingress`")
		case t.Nginx == nil && len(parent.nginxControllers()) > 0:
			c.addClassFinding(Note, "no-controller", "no installation of ingress-nginx has the ConfigMap that the pods name",
				"to migrate an IP address, set "+c.chartValuePath("config.take-over-configmap")+
					" to the flag --configmap of ingress-nginx")
		case t.Nginx == nil:
			// There is no ingress-nginx to replace.
		case !t.isPending() && t.SwitchStarted():
			c.addClassFinding(Note, "moved", "Service "+namespacedName(t.Services[0])+" points at minato, and must stay",
				`before you uninstall ingress-nginx, see "Remove ingress-nginx" in docs/migrate/ingress-nginx.md`)
		case !t.isPending():
			// ingress-nginx was stopped without a switch.
		case c.TakeOverCheck == nil:
			c.addClassFinding(Blocks, "unread", "the switch could not be checked",
				"run it with an account that may read the cluster")
		default:
			c.checkIngresses()
			c.checkPublishedAddress()
			c.checkNginxWorkload()
			for _, s := range t.Services {
				c.checkPorts(s)
				c.checkNodes(s)
			}
			c.checkExposure()
		}
	}
}

// checkIngresses reports Ingresses that minato's pods would serve differently than ingress-nginx does.
func (c takeOverChecker) checkIngresses() {
	if len(c.FailClosed) > 0 {
		c.addClassFinding(Blocks, "closed",
			"minato cannot enforce the access control of these Ingresses, so they would fail closed "+
				"(503): "+AbbreviateList(c.FailClosed), "`minato migrate ingress` gives the reasons")
	}
	if len(c.UnreadObjects) > 0 {
		c.addClassFinding(Note, "not-checked", "not checked, and assumed to be fine: "+strings.Join(c.UnreadObjects, "; "),
			"run it with an account that may read them")
	}

	advice := "give each installation of ingress-nginx pods of its own, with its classes in " +
		c.chartValuePath("config.take-over-class")
	if len(c.NoLongerServed) > 0 {
		c.addClassFinding(Blocks, "classes",
			"ingress-nginx serves Ingresses that the pods do not: "+AbbreviateList(c.NoLongerServed),
			advice)
	}
	if len(c.NewlyServed) > 0 {
		c.addClassFinding(Blocks, "classes",
			"Ingresses that ingress-nginx does not serve would answer at its address: "+AbbreviateList(c.NewlyServed),
			advice)
	}
}

// checkPublishedAddress blocks the switch if the address in the status of the Ingresses would change, because
// external-dns would then change the DNS records. It reports only the first cause.
func (c takeOverChecker) checkPublishedAddress() {
	const addressFlag, serviceFlag = "publish-status-address", "publish-service"
	advice := func(flag, value string) string {
		return "add --" + flag + "=" + value + " to " + c.chartValuePath("config.take-over-flag")
	}

	for _, class := range c.policy.TakenOverClasses() {
		minatoFlags := c.classFlags(class)
		nginxFlags := c.Nginx.Flags
		publishesClientService := slices.ContainsFunc(c.Services, func(s *corev1.Service) bool {
			return namespacedName(s) == c.publishedService(class)
		})
		switch {
		// ingress-nginx publishes no address, so none can change.
		case len(c.Services) == 0 || nginxFlags.HasBool("update-status", false):
			return
		case !publishesClientService:
			c.addClassFinding(Blocks, "status", "the Ingresses would show the address of minato's own Service",
				advice(serviceFlag, namespacedName(c.Services[0])))
		case nginxFlags.Value(addressFlag) != "" && minatoFlags.Value(addressFlag) != nginxFlags.Value(addressFlag):
			c.addClassFinding(Blocks, "status", "the Ingresses would no longer show "+nginxFlags.Value(addressFlag),
				advice(addressFlag, nginxFlags.Value(addressFlag)))
		case minatoFlags.Value(addressFlag) != "":
			// Accept minato's fixed address: ingress-nginx has the same one, or none.
			continue
		// Without --publish-service or --publish-status-address, ingress-nginx publishes the addresses of its nodes.
		case nginxFlags.Value(serviceFlag) == "":
			c.addClassFinding(Blocks, "status", "the Ingresses show the addresses of nodes, and would show that of Service "+
				c.publishedService(class), advice(addressFlag, "ADDRESS,ADDRESS"))
		case nginxFlags.Value(serviceFlag) != c.publishedService(class):
			c.addClassFinding(Blocks, "status",
				"the Ingresses would no longer show the address of Service "+nginxFlags.Value(serviceFlag),
				advice(serviceFlag, nginxFlags.Value(serviceFlag)))
		default:
			continue
		}
		// Report only the first finding.
		return
	}
}

// gitOpsKeys lists the label and annotation keys that GitOps tools put on the objects they manage.
var gitOpsKeys = []struct{ key, tool string }{
	{"argocd.argoproj.io/tracking-id", "Argo CD"},
	{"argocd.argoproj.io/instance", "Argo CD"},
	{"helm.toolkit.fluxcd.io/name", "Flux"},
	{"kustomize.toolkit.fluxcd.io/name", "Flux"},
}

func hasHostPorts(pod *corev1.PodSpec) bool {
	return pod.HostNetwork || slices.ContainsFunc(pod.Containers, func(c corev1.Container) bool {
		return slices.ContainsFunc(c.Ports, func(p corev1.ContainerPort) bool { return p.HostPort != 0 })
	})
}

// checkNginxWorkload reports an ingress-nginx that clients reach through host ports, or that another tool would
// restart.
func (c takeOverChecker) checkNginxWorkload() {
	if hasHostPorts(&c.Nginx.Template.Spec) || len(c.Services) == 0 {
		c.addClassFinding(Blocks, "host-ports",
			"clients reach "+namespacedName(c.Nginx)+" at ports of its nodes, which two pods cannot share",
			`migrate one node at a time; see "Host ports" in docs/migrate/ingress-nginx.md`)
	}
	if isManagedAddon(c.Nginx) {
		c.addClassFinding(Blocks, "managed", "the distribution would start "+namespacedName(c.Nginx)+" again",
			"turn its add-on off first")
	}

	for _, marker := range gitOpsKeys {
		if c.Nginx.GetLabels()[marker.key] != "" || c.Nginx.GetAnnotations()[marker.key] != "" {
			c.addClassFinding(Differs, "gitops",
				marker.tool+" manages "+namespacedName(c.Nginx)+", and may start it again. Both would then get requests",
				"suspend it for ingress-nginx before the switch")
			break
		}
	}
}

// checkPorts reports Service ports that minato's pods would not serve, and cloud load balancers that target pods
// directly.
func (c takeOverChecker) checkPorts(svc *corev1.Service) {
	_, missing := c.MapPorts(svc)
	for _, p := range missing {
		portsKey := strings.ToLower(string(cmp.Or(p.Protocol, corev1.ProtocolTCP))) + "Ports"
		advice := fmt.Sprintf("if it is in tcp-services or udp-services, add %d to %s",
			c.Nginx.clientTargetPort(p), c.chartValuePath(portsKey))
		if svc.Spec.ClusterIP == corev1.ClusterIPNone {
			advice = "the Service is headless; give its clients one with a ClusterIP"
		}
		c.addClassFinding(Blocks, "ports",
			fmt.Sprintf("minato's pods would not answer at port %d of Service %s", p.Port, namespacedName(svc)),
			advice)
	}

	const aws = "service.beta.kubernetes.io/aws-load-balancer-"
	awsTargetsPods := svc.Annotations[aws+"nlb-target-type"] == "ip" || svc.Annotations[aws+"type"] == "nlb-ip"
	googleTargetsPods := strings.Contains(svc.Annotations["cloud.google.com/neg"], "exposed_ports")
	if awsTargetsPods || googleTargetsPods {
		c.addClassFinding(Blocks, "pod-targets",
			"the load balancer of Service "+namespacedName(svc)+" sends clients straight to the pods that "+
				"the Service selects, and may not find minato's", "give minato a load balancer of its own, and change DNS")
	}
}

// checkNodes reports how the switch affects a Service with externalTrafficPolicy Local, which answers only on nodes
// that run one of its pods.
func (c takeOverChecker) checkNodes(svc *corev1.Service) {
	if !HasLocalTrafficPolicy(svc) {
		return
	}

	hasAddress := func(svc *corev1.Service, addr string) bool {
		return slices.ContainsFunc(svc.Status.LoadBalancer.Ingress,
			func(in corev1.LoadBalancerIngress) bool { return addr != "" && in.IP == addr })
	}

	// If clients connect to the addresses of specific nodes, each of these nodes needs a minato pod.
	publishesNodeAddress := slices.ContainsFunc(c.Nodes, func(n corev1.Node) bool {
		return slices.ContainsFunc(n.Status.Addresses, func(a corev1.NodeAddress) bool { return hasAddress(svc, a.Address) })
	})
	usesNodeAddresses := svc.Spec.Type != corev1.ServiceTypeLoadBalancer || len(svc.Spec.ExternalIPs) > 0 ||
		publishesNodeAddress

	sharesAddress := slices.ContainsFunc(c.checker.Services, func(o corev1.Service) bool {
		return namespacedName(&o) != namespacedName(svc) && slices.ContainsFunc(o.Status.LoadBalancer.Ingress,
			func(in corev1.LoadBalancerIngress) bool { return hasAddress(svc, in.IP) })
	})

	uncoveredNodes := slices.DeleteFunc(slices.Clone(c.nginxNodes), func(n string) bool {
		return slices.Contains(c.minatoNodes, n)
	})
	advice := "run minato's pods on " + AbbreviateList(c.nginxNodes) + ", with " +
		c.chartValuePath("nodeSelector") + " and replicas"

	switch {
	case usesNodeAddresses && len(uncoveredNodes) > 0:
		c.addClassFinding(Blocks, "nodes",
			"Service "+namespacedName(svc)+" has externalTrafficPolicy Local, so it would no longer answer at "+
				AbbreviateList(uncoveredNodes),
			advice)
	case usesNodeAddresses:
		// minato's pods run on every node that answers today.
	case len(c.minatoNodes) > 0 && c.anyNodeEligibleForLB(c.nginxNodes) && !c.anyNodeEligibleForLB(c.minatoNodes):
		c.addClassFinding(Blocks, "nodes",
			"Service "+namespacedName(svc)+" has externalTrafficPolicy Local, and the nodes of minato's pods have "+
				"the label "+corev1.LabelNodeExcludeBalancers, advice)
	case sharesAddress:
		c.addClassFinding(Blocks, "shared-address",
			"Service "+namespacedName(svc)+" shares its address and has externalTrafficPolicy Local, so "+
				"it would lose the address while the switch changes its selector",
			"give these Services externalTrafficPolicy Cluster for the switch")
	case !c.MayUseCloudLB() && !slices.Equal(c.nginxNodes, c.minatoNodes):
		c.addClassFinding(Differs, "nodes",
			"Service "+namespacedName(svc)+" has externalTrafficPolicy Local, so its address may move to another "+
				"node. MetalLB then breaks the connections that are open", "to avoid that, "+advice)
	}
}

// anyNodeEligibleForLB reports whether at least one of the named nodes is not excluded from load balancers.
func (c takeOverChecker) anyNodeEligibleForLB(nodes []string) bool {
	return slices.ContainsFunc(c.Nodes, func(n corev1.Node) bool {
		_, excluded := n.Labels[corev1.LabelNodeExcludeBalancers]
		return !excluded && slices.Contains(nodes, n.Name)
	})
}

// checkExposure blocks the switch if minato's own Service or host ports would expose the Ingresses to clients that the
// Services of ingress-nginx keep out.
func (c takeOverChecker) checkExposure() {
	if c.minatoService == nil {
		c.addClassFinding(Blocks, "service",
			"there is no Service "+namespacedName(c.Deployment)+", whose endpoints the old address would get",
			"install the chart, and leave ingress out of agent.components")
		return
	}

	hostPorts := hasHostPorts(&c.Deployment.Spec.Template.Spec)
	clusterInternal := c.minatoService.Spec.Type == corev1.ServiceTypeClusterIP && !hostPorts
	if clusterInternal || len(c.Services) == 0 {
		return
	}

	if !slices.ContainsFunc(c.Services, c.admitsAllMinatoClients) {
		c.addClassFinding(Blocks, "exposure",
			"Service "+namespacedName(c.minatoService)+" or its host ports allow clients that the Services of "+
				"ingress-nginx block",
			"set "+c.chartValuePath("service.type")+"=ClusterIP, or give it the same ranges and annotations")
	}
}

// admitsAllMinatoClients reports whether an ingress-nginx Service admits every client that minato's own Service admits.
func (c takeOverChecker) admitsAllMinatoClients(s *corev1.Service) bool {
	if s.Spec.Type != corev1.ServiceTypeLoadBalancer && s.Spec.Type != corev1.ServiceTypeNodePort {
		return false
	}

	// An internal load balancer admits fewer clients than a public one.
	proxyIsPublic := c.minatoService.Spec.Type == corev1.ServiceTypeLoadBalancer &&
		!isInternalLoadBalancer(c.minatoService)
	if proxyIsPublic && isInternalLoadBalancer(s) {
		return false
	}

	// A Service without source ranges admits every client.
	nginxRanges := source.ConvertService(s).SourceRanges
	if len(nginxRanges) == 0 {
		return true
	}
	proxyRanges := source.ConvertService(c.minatoService).SourceRanges
	return len(proxyRanges) > 0 && model.PrefixesCover(nginxRanges, proxyRanges)
}

// isInternalLoadBalancer reports whether a Service's annotations request a cloud load balancer that is not reachable
// from the internet.
func isInternalLoadBalancer(s *corev1.Service) bool {
	for key, value := range s.Annotations {
		if !strings.Contains(key, "load-balancer") {
			continue
		}
		if strings.EqualFold(value, "internal") || (strings.Contains(key, "internal") && value != "false") {
			return true
		}
	}
	return false
}
