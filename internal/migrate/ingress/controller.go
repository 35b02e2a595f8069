package ingress

import (
	"fmt"
	"slices"
	"strings"

	"minato/internal/gather/installation"
	"minato/internal/model"
	"minato/internal/text/redact"
)

// ControllerCheck is the result for one installation of ingress-nginx.
type ControllerCheck struct {
	Name          string         `json:"name"`               // key under ingress.classes in the Helm values
	Workload      string         `json:"workload,omitempty"` // empty if not found; default settings are then assumed
	Classes       []string       `json:"classes"`
	ConfigMap     string         `json:"configMap,omitempty"`
	Services      []ServiceCheck `json:"services,omitempty"`
	Differences   []string       `json:"differences,omitempty"` // differences that affect all its Ingresses
	Hints         []string       `json:"hints,omitempty"`       // remarks that do not affect requests
	ObjectsToKeep []string       `json:"keep,omitempty"`        // objects that must stay when ingress-nginx is removed
}

// ServiceCheck describes a Service that selects the pods of ingress-nginx.
type ServiceCheck struct {
	Service   string   `json:"service"` // "namespace/name"
	Type      string   `json:"type"`
	Addresses []string `json:"addresses,omitempty"`
}

func (c *ControllerCheck) addDifferencef(format string, v ...any) {
	c.Differences = append(c.Differences, redact.Text(fmt.Sprintf(format, v...)))
}

func (c *ControllerCheck) addHintf(format string, v ...any) {
	c.Hints = append(c.Hints, redact.Text(fmt.Sprintf(format, v...)))
}

// compareWithController reports how the replacement differs from its ingress-nginx. name is its key in the Helm values.
func (rp *replacement) compareWithController(name string) ControllerCheck {
	c := ControllerCheck{Name: name, Workload: rp.Workload, Classes: rp.Classes}
	settings := rp.proxyConfig()
	if settings.ConfigMap != (model.ObjectName{}) {
		c.ConfigMap = settings.ConfigMap.String()
	}

	if rp.configMapUnreadReason != "" {
		c.addDifferencef("its ConfigMap may change or protect all Ingresses, but it was not read: %s",
			rp.configMapUnreadReason)
	} else if rp.config.ConfigMap == "" {
		c.addHintf("class %q has no known ConfigMap of ingress-nginx; if its controller has one, name it with "+
			"--take-over-configmap", rp.mainClass())
	}

	for _, part := range rp.unreadParts {
		c.addDifferencef("the values and the results do not consider %s", part)
	}

	for _, problem := range settings.Findings {
		switch {
		case problem.Code == model.AddressShared: // no difference: these classes share an address today too
		case problem.AlsoInReplaced:
			c.addHintf("%s", problem)
		default:
			c.addDifferencef("%s", problem)
		}
	}

	if len(settings.IgnoredKeys) > 0 {
		c.addHintf("these keys only tune nginx, or are unknown to it, and have no effect: %s",
			strings.Join(settings.IgnoredKeys, ", "))
	}

	for _, f := range rp.Flags {
		// A remaining "$(" is an environment variable that could not be expanded. Report it only if the flag is copied into
		// minato's Helm values.
		if strings.Contains(f.Value, "$(") && slices.Contains(rp.config.Flags, "--"+f.Name+"="+f.Value) {
			c.addDifferencef("flag --%s=%s has a variable whose value is unknown; correct it in the values", f.Name, f.Value)
		}
	}

	rp.checkServices(&c)
	rp.checkNodes(&c)
	c.ObjectsToKeep = rp.objectsToKeep()
	return c
}

// checkServices lists the Services of ingress-nginx in c, and reports how the chart's Service differs from them.
func (rp *replacement) checkServices(c *ControllerCheck) {
	for n, old := range rp.Services {
		c.Services = append(c.Services, ServiceCheck{Service: old.Name.String(), Type: old.Type, Addresses: old.Addresses})
		// minato's Helm values are modeled on the first Service only.
		if n > 0 {
			c.addHintf("the values create no Service like %s; `minato migrate cluster --switch ingress` points it at minato too",
				old.Name)
		} else if len(old.ExclusiveAnnotations) > 0 {
			c.addHintf("the values lack these annotations of Service %s, which keeps its address and its names: %s", old.Name,
				strings.Join(old.ExclusiveAnnotations, ", "))
		}

		isMismapped := func(p installation.Port) bool {
			return !p.UDP && ((p.Number == 80 && p.Target != rp.HTTPPort) || (p.Number == 443 && p.Target != rp.HTTPSPort))
		}
		if slices.ContainsFunc(old.Ports, isMismapped) {
			c.addDifferencef("Service %s does not map port 80 to HTTP and port 443 to HTTPS, as the chart's Service does; "+
				"its load balancer probably terminates TLS", old.Name)
		} else if odd := rp.nonstandardPorts(old.Ports); n == 0 && odd != "" {
			c.addHintf("only Service %s has these ports, and the Service that the values create does not: %s", old.Name, odd)
		}
	}

	for _, stream := range rp.proxyConfig().Streams {
		if !rp.isExposedToday(stream) {
			c.addHintf("the values lack port %d/%s for Service %s, because no Service or host port of ingress-nginx has it",
				stream.Port, stream.Protocol, stream.Service)
		}
	}
}

// nonstandardPorts lists the HTTP, HTTPS, TCP and UDP ports whose numbers differ from those in minato's chart, as in
// "8080 for 80". It returns "" if there are none.
func (rp *replacement) nonstandardPorts(ports []installation.Port) string {
	chartPortByTarget := map[int32]int32{rp.HTTPPort: 80, rp.HTTPSPort: 443}
	for _, stream := range rp.proxyConfig().Streams {
		chartPortByTarget[int32(stream.Port)] = int32(stream.Port)
	}

	var odd []string
	for _, p := range ports {
		if number, served := chartPortByTarget[p.Target]; served && p.Number != number {
			odd = append(odd, fmt.Sprintf("%d for %d", p.Number, number))
		}
	}
	return strings.Join(odd, ", ")
}

// checkNodes compares the placement of the pods. Placement affects requests only if the pods use host ports.
func (rp *replacement) checkNodes(c *ControllerCheck) {
	report := c.addHintf
	if rp.usesHostPorts() {
		report = c.addDifferencef
		c.addHintf(`minato's pods can start only on nodes where ingress-nginx has released the host ports; ` +
			`see "Host ports" in docs/migrate/ingress-nginx.md`)
	}

	ports := rp.HostPorts
	// With hostNetwork, the ports on which ingress-nginx listens are its host ports.
	if rp.HostNetwork {
		ports = []installation.Port{{Number: rp.HTTPPort, Target: rp.HTTPPort}, {Number: rp.HTTPSPort, Target: rp.HTTPSPort}}
	}
	if odd := rp.nonstandardPorts(ports); odd != "" {
		c.addDifferencef("the chart supports only the default host ports, but ingress-nginx has %s", odd)
	}
	if rp.HasNodeAffinity {
		report("the chart has no node affinity; label the nodes of ingress-nginx, and add that label to nodeSelector")
	}
	if rp.IsDaemonSet {
		c.addHintf("minato's pods are a Deployment; keep replicas at the number of nodes that need one")
	}
}

// objectsToKeep names the objects that minato needs, but that `helm uninstall` of ingress-nginx may delete.
func (rp *replacement) objectsToKeep() (objects []string) {
	c := rp.proxyConfig()
	keep := func(kind string, name model.ObjectName, why string) {
		text := fmt.Sprint(kind, " ", name, why)
		if name != (model.ObjectName{}) && !slices.Contains(objects, text) {
			objects = append(objects, text)
		}
	}

	accessControlNote := ""
	if len(c.AccessControlKeys) > 0 {
		accessControlNote = ", whose keys protect Ingresses: " + strings.Join(c.AccessControlKeys, ", ")
	}

	keep("ConfigMap", c.ConfigMap, accessControlNote)
	for _, name := range c.ReferencedConfigMaps {
		keep("ConfigMap", name, "")
	}

	for _, class := range rp.IngressClasses {
		objects = append(objects, "IngressClass "+class)
	}

	keep("Secret", c.Flags.DefaultCertificate, ", the default certificate")
	keep("Service", c.Flags.DefaultBackend, " with its pods, the default backend")
	for _, old := range rp.Services {
		keep("Service", old.Name, ", if its address moves to minato")
	}
	return objects
}
