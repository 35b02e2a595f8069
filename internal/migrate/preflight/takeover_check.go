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

// TakeOverCheck has what only the check of a pending take-over needs.
type TakeOverCheck struct {
	ingress.Verdict
	nginxNodes, minatoNodes []string // with a running pod of ingress-nginx, and of minato
}

// readTakeOverCheck returns nil if something cannot be read.
func (c *Cluster) readTakeOverCheck(ctx context.Context, client kubernetes.Interface, t *TakeOver) *TakeOverCheck {
	check := new(TakeOverCheck)
	listNodes := func(namespace string, selector *metav1.LabelSelector) (names []string, ok bool) {
		pods, err := client.CoreV1().Pods(namespace).List(ctx,
			metav1.ListOptions{LabelSelector: metav1.FormatLabelSelector(selector)})
		if !c.checkRead("the pods in namespace "+namespace, err) {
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

	var nginxRead, minatoRead bool
	check.nginxNodes, nginxRead = listNodes(t.Nginx.GetNamespace(), t.Nginx.Selector)
	check.minatoNodes, minatoRead = listNodes(t.Deployment.Namespace, t.Deployment.Spec.Selector)
	var err error
	check.Verdict, err = ingress.CheckCutover(ctx, client, ingress.Cutover{
		From:   model.NameOf(t.Nginx),
		Class:  t.Class,
		Policy: t.policy,
	})
	if !c.checkRead("the routes of class "+t.Class, err) || !nginxRead || !minatoRead {
		return nil
	}
	return check
}

// takeOverChecker checks the switch of one class.
type takeOverChecker struct {
	*checker
	*TakeOver
	*TakeOverCheck
}

func (c takeOverChecker) addClassFinding(level Level, topic, text, advice string) {
	c.report.Findings = append(c.report.Findings, Item{
		Level:     level,
		Component: Ingress,
		Class:     c.Class,
		Topic:     topic,
		Text:      "class " + c.Class + ": " + text,
		Advice:    advice,
	})
}

// chartValuePath names a value of the chart.
func (c takeOverChecker) chartValuePath(key string) string {
	return "ingress.classes." + c.Class + "." + key
}

func checkTakeOvers(parent *checker) {
	for _, t := range parent.TakeOvers() {
		switch c := (takeOverChecker{parent, t, parent.TakeOverChecks[t.Class]}); {
		case t.Deployment == nil:
			c.addClassFinding(Differs, "uninstalled", "Service "+namespacedName(t.Services[0])+" points at minato pods that no longer exist",
				"run `minato migrate cluster --revert ingress`")
		case t.Nginx == nil && len(parent.nginxControllers()) > 0:
			c.addClassFinding(Note, "no-controller", "no installation of ingress-nginx has the ConfigMap that the pods name",
				"to migrate an IP address, set "+c.chartValuePath("config.take-over-configmap")+" to the flag --configmap of ingress-nginx")
		case t.Nginx == nil:
		case !t.isPending() && t.SwitchStarted():
			c.addClassFinding(Note, "moved", "Service "+namespacedName(t.Services[0])+" points at minato, and must stay",
				`before you uninstall ingress-nginx, see "Remove ingress-nginx" in docs/migrate/ingress-nginx.md`)
		case !t.isPending():
		case c.TakeOverCheck == nil:
			c.addClassFinding(Blocks, "unread", "the switch could not be checked", "run it with an account that may read the cluster")
		default:
			c.checkIngresses()
			c.checkStatus()
			c.checkController()
			for _, s := range t.Services {
				c.checkPorts(s)
				c.checkNodes(s)
			}
			c.checkExposure()
		}
	}
}

func (c takeOverChecker) checkIngresses() {
	if len(c.FailClosed) > 0 {
		c.addClassFinding(Blocks, "closed", "minato cannot enforce the access control of these Ingresses, so they would fail closed "+
			"(503): "+AbbreviateList(c.FailClosed), "`minato migrate ingress` gives the reasons")
	}
	if len(c.NotRead) > 0 {
		c.addClassFinding(Note, "not-checked", "not checked, and assumed to be fine: "+strings.Join(c.NotRead, "; "),
			"run it with an account that may read them")
	}

	advice := "give each installation of ingress-nginx pods of its own, with its classes in " +
		c.chartValuePath("config.take-over-class")
	if len(c.Lost) > 0 {
		c.addClassFinding(Blocks, "classes", "ingress-nginx serves Ingresses that the pods do not: "+AbbreviateList(c.Lost), advice)
	}

	if len(c.Gained) > 0 {
		c.addClassFinding(Blocks, "classes",
			"Ingresses that ingress-nginx does not serve would answer at its address: "+AbbreviateList(c.Gained),
			advice)
	}
}

// checkStatus finds the reasons for which external-dns would see another address after the switch.
func (c takeOverChecker) checkStatus() {
	const addressFlag, serviceFlag = "publish-status-address", "publish-service"
	advice := func(flag, value string) string {
		return "add --" + flag + "=" + value + " to " + c.chartValuePath("config.take-over-flag")
	}

	for _, class := range c.policy.TakenOverClasses() {
		minatoFlags := c.classFlags(class)
		nginxFlags := c.Nginx.Flags
		publishesClientService := slices.ContainsFunc(c.Services, func(s *corev1.Service) bool { return namespacedName(s) == c.publishedService(class) })
		switch {
		case len(c.Services) == 0 || nginxFlags.HasBool("update-status", false):
			return
		case !publishesClientService:
			c.addClassFinding(Blocks, "status", "the Ingresses would show the address of minato's own Service",
				advice(serviceFlag, namespacedName(c.Services[0])))
		case nginxFlags.Value(addressFlag) != "" && minatoFlags.Value(addressFlag) != nginxFlags.Value(addressFlag):
			c.addClassFinding(Blocks, "status", "the Ingresses would no longer show "+nginxFlags.Value(addressFlag), advice(addressFlag, nginxFlags.Value(addressFlag)))
		case minatoFlags.Value(addressFlag) != "":
			continue
		case nginxFlags.Value(serviceFlag) == "":
			c.addClassFinding(Blocks, "status", "the Ingresses show the addresses of nodes, and would show that of Service "+
				c.publishedService(class), advice(addressFlag, "ADDRESS,ADDRESS"))
		case nginxFlags.Value(serviceFlag) != c.publishedService(class):
			c.addClassFinding(Blocks, "status", "the Ingresses would no longer show the address of Service "+nginxFlags.Value(serviceFlag),
				advice(serviceFlag, nginxFlags.Value(serviceFlag)))
		default:
			continue
		}
		return
	}
}

// gitOpsKeys are the labels and annotations with which GitOps tools mark the objects that they manage.
var gitOpsKeys = [][2]string{
	{"argocd.argoproj.io/tracking-id", "Argo CD"}, {"argocd.argoproj.io/instance", "Argo CD"},
	{"helm.toolkit.fluxcd.io/name", "Flux"}, {"kustomize.toolkit.fluxcd.io/name", "Flux"},
}

func hasHostPorts(pod *corev1.PodSpec) bool {
	return pod.HostNetwork || slices.ContainsFunc(pod.Containers, func(c corev1.Container) bool {
		return slices.ContainsFunc(c.Ports, func(p corev1.ContainerPort) bool { return p.HostPort != 0 })
	})
}

func (c takeOverChecker) checkController() {
	if hasHostPorts(&c.Nginx.Template.Spec) || len(c.Services) == 0 {
		c.addClassFinding(Blocks, "host-ports", "clients reach "+namespacedName(c.Nginx)+" at ports of its nodes, which two pods cannot share",
			`migrate one node at a time; see "Host ports" in docs/migrate/ingress-nginx.md`)
	}
	if isManagedAddon(c.Nginx) {
		c.addClassFinding(Blocks, "managed", "the distribution would start "+namespacedName(c.Nginx)+" again", "turn its add-on off first")
	}

	for _, mark := range gitOpsKeys {
		if c.Nginx.GetLabels()[mark[0]]+c.Nginx.GetAnnotations()[mark[0]] != "" {
			c.addClassFinding(Differs, "gitops",
				mark[1]+" manages "+namespacedName(c.Nginx)+", and may start it again. Both would then get requests",
				"suspend it for ingress-nginx before the switch")
			break
		}
	}
}

func (c takeOverChecker) checkPorts(s *corev1.Service) {
	_, missing := c.MapPorts(s)
	for _, p := range missing {
		advice := fmt.Sprintf("if it is in tcp-services or udp-services, add %d to %s", c.Nginx.clientTargetPort(p),
			c.chartValuePath(strings.ToLower(string(cmp.Or(p.Protocol, corev1.ProtocolTCP)))+"Ports"))
		if s.Spec.ClusterIP == corev1.ClusterIPNone {
			advice = "the Service is headless; give its clients one with a ClusterIP"
		}
		c.addClassFinding(Blocks, "ports", fmt.Sprintf("minato's pods would not answer at port %d of Service %s", p.Port, namespacedName(s)),
			advice)
	}

	const aws = "service.beta.kubernetes.io/aws-load-balancer-"
	if a := s.Annotations; a[aws+"nlb-target-type"] == "ip" || a[aws+"type"] == "nlb-ip" ||
		strings.Contains(a["cloud.google.com/neg"], "exposed_ports") {
		c.addClassFinding(Blocks, "pod-targets", "the load balancer of Service "+namespacedName(s)+" sends clients straight to the pods that "+
			"the Service selects, and may not find minato's", "give minato a load balancer of its own, and change DNS")
	}
}

// checkNodes finds what policy Local means for a Service.
func (c takeOverChecker) checkNodes(s *corev1.Service) {
	if !HasLocalTrafficPolicy(s) {
		return
	}

	hasAddress := func(s *corev1.Service, addr string) bool {
		return slices.ContainsFunc(s.Status.LoadBalancer.Ingress,
			func(in corev1.LoadBalancerIngress) bool { return addr != "" && in.IP == addr })
	}

	usesNodeAddresses := s.Spec.Type != corev1.ServiceTypeLoadBalancer || len(s.Spec.ExternalIPs) > 0 ||
		slices.ContainsFunc(c.Nodes, func(n corev1.Node) bool {
			return slices.ContainsFunc(n.Status.Addresses, func(a corev1.NodeAddress) bool { return hasAddress(s, a.Address) })
		})

	sharesAddress := slices.ContainsFunc(c.checker.Services, func(o corev1.Service) bool {
		return namespacedName(&o) != namespacedName(s) && slices.ContainsFunc(o.Status.LoadBalancer.Ingress,
			func(in corev1.LoadBalancerIngress) bool { return hasAddress(s, in.IP) })
	})

	uncoveredNodes := slices.DeleteFunc(slices.Clone(c.nginxNodes), func(n string) bool { return slices.Contains(c.minatoNodes, n) })
	advice := "run minato's pods on " + AbbreviateList(c.nginxNodes) + ", with " + c.chartValuePath("nodeSelector") + " and replicas"
	switch {
	case usesNodeAddresses && len(uncoveredNodes) > 0:
		c.addClassFinding(Blocks, "nodes",
			"Service "+namespacedName(s)+" has externalTrafficPolicy Local, so it would no longer answer at "+AbbreviateList(uncoveredNodes),
			advice)
	case usesNodeAddresses:
	case len(c.minatoNodes) > 0 && c.anyNodeInLoadBalancers(c.nginxNodes) && !c.anyNodeInLoadBalancers(c.minatoNodes):
		c.addClassFinding(Blocks, "nodes", "Service "+namespacedName(s)+" has externalTrafficPolicy Local, and the nodes of minato's pods have "+
			"the label "+corev1.LabelNodeExcludeBalancers, advice)
	case sharesAddress:
		c.addClassFinding(Blocks, "shared-address", "Service "+namespacedName(s)+" shares its address and has externalTrafficPolicy Local, so "+
			"it would lose the address while the switch changes its selector",
			"give these Services externalTrafficPolicy Cluster for the switch")
	case !c.MayUseCloudLB() && !slices.Equal(c.nginxNodes, c.minatoNodes):
		c.addClassFinding(Differs, "nodes", "Service "+namespacedName(s)+" has externalTrafficPolicy Local, so its address may move to another "+
			"node. MetalLB then breaks the connections that are open", "to avoid that, "+advice)
	}
}

// anyNodeInLoadBalancers reports whether load balancers use one of these nodes.
func (c takeOverChecker) anyNodeInLoadBalancers(nodes []string) bool {
	return slices.ContainsFunc(c.Nodes, func(n corev1.Node) bool {
		_, excluded := n.Labels[corev1.LabelNodeExcludeBalancers]
		return !excluded && slices.Contains(nodes, n.Name)
	})
}

// checkExposure finds the ways to minato's pods that admit more clients than any Service of ingress-nginx does.
func (c takeOverChecker) checkExposure() {
	if c.proxyService == nil {
		c.addClassFinding(Blocks, "service", "there is no Service "+namespacedName(c.Deployment)+", whose endpoints the old address would get",
			"install the chart, and leave ingress out of agent.components")
		return
	}

	own := convertWithSourceRanges(c.proxyService)
	hostPorts := hasHostPorts(&c.Deployment.Spec.Template.Spec)
	if (c.proxyService.Spec.Type == corev1.ServiceTypeClusterIP && !hostPorts) || len(c.Services) == 0 {
		return
	}

	if !slices.ContainsFunc(c.Services, func(s *corev1.Service) bool {
		old := convertWithSourceRanges(s)
		return (s.Spec.Type == corev1.ServiceTypeLoadBalancer || s.Spec.Type == corev1.ServiceTypeNodePort) &&
			(!isInternalLoadBalancer(s) || isInternalLoadBalancer(c.proxyService) || c.proxyService.Spec.Type != corev1.ServiceTypeLoadBalancer) &&
			(len(old.SourceRanges) == 0 ||
				(len(own.SourceRanges) > 0 && model.PrefixesCover(old.SourceRanges, own.SourceRanges)))
	}) {
		c.addClassFinding(Blocks, "exposure", "Service "+namespacedName(c.proxyService)+" or its host ports allow clients that the Services of "+
			"ingress-nginx block", "set "+c.chartValuePath("service.type")+"=ClusterIP, or give it the same ranges and annotations")
	}
}

// convertWithSourceRanges converts a Service, with the source ranges of the annotation that came before the field.
func convertWithSourceRanges(s *corev1.Service) *model.Service {
	if text := s.Annotations[corev1.AnnotationLoadBalancerSourceRangesKey]; text != "" &&
		len(s.Spec.LoadBalancerSourceRanges) == 0 {
		s = s.DeepCopy()
		s.Spec.LoadBalancerSourceRanges = strings.Split(text, ",")
	}
	return &source.ConvertService(s).Service
}

// isInternalLoadBalancer reports whether an annotation asks a cloud for a load balancer that the internet cannot reach.
func isInternalLoadBalancer(s *corev1.Service) bool {
	for key, value := range s.Annotations {
		if strings.Contains(key, "load-balancer") &&
			(strings.EqualFold(value, "internal") || (strings.Contains(key, "internal") && value != "false")) {
			return true
		}
	}
	return false
}
