package ingress

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"minato/internal/model"
)

// minatoUpFlags returns the flags with which `minato up` serves all classes in one process. notes describe what the
// flags cannot express, and steps are shell script lines that must run first.
func minatoUpFlags(replacements []*replacement) (flags, notes, steps []string) {
	var classes []string
	flags, notes = []string{}, []string{}
	shareHosts := false
	// `minato up` gives the node's ports 80 and 443 to the first --take-over-class, so the order matters.
	replacements, sharedClass := moveHostPortClassFirst(replacements)
	if sharedClass == "" && len(replacements) > 0 {
		// No class can use the node's ports. Put minato's own class first, so that the others get their own addresses.
		flags = append(flags, "--take-over-class="+model.DefaultIngressClass)
	}

	for _, rp := range replacements {
		if len(rp.snapshot.TakenOverConfigs) > 1 {
			notes = append(notes, "with `minato up`, each of the classes "+strings.Join(rp.Classes, ", ")+
				" has an address of its own")
		}

		for _, c := range rp.snapshot.TakenOverConfigs {
			if slices.Contains(classes, c.Class) {
				notes = append(notes, fmt.Sprintf("several controllers serve class %q; the flags for `minato up` are those of "+
					"the first one", c.Class))
				continue
			}

			classes = append(classes, c.Class)
			shareHosts = shareHosts || rp.config.ShareHosts
			steps = append(steps, rp.setupScriptLines(c, c.Class == sharedClass, replacements)...)
			if flag := "--take-over-class=" + c.Class; !slices.Contains(flags, flag) {
				flags = append(flags, flag)
			}
			if rp.config.ConfigMap != "" {
				flags = append(flags, "--take-over-configmap="+c.Class+"="+rp.config.ConfigMap)
			}
			for _, flag := range rp.config.Flags {
				flags = append(flags, "--take-over-flag="+c.Class+":"+flag)
			}
			for _, key := range rp.config.Defaults {
				flags = append(flags, "--take-over-default="+c.Class+":"+key)
			}
		}
	}

	if shareHosts {
		flags = append(flags, "--share-hosts")
	}
	return flags, slices.Compact(notes), steps
}

// moveHostPortClassFirst moves the first suitable controller with host ports to the front, and returns its class, or ""
// if there is none. A controller is unsuitable if it uses the PROXY protocol or restricts the source ranges.
func moveHostPortClassFirst(replacements []*replacement) (_ []*replacement, shared string) {
	i := slices.IndexFunc(replacements, func(s *replacement) bool {
		return s.usesHostPorts() && !s.proxyConfig().TrustedProxies.ProxyProtocol && len(s.sourceRanges()) == 0
	})
	if i < 0 {
		return replacements, ""
	}
	return slices.Concat(replacements[i:i+1], replacements[:i], replacements[i+1:]), replacements[i].proxyConfig().Class
}

func (rp *replacement) sourceRanges() []string {
	if len(rp.Services) == 0 {
		return nil
	}
	return rp.Services[0].SourceRanges
}

// setupScriptLines returns the shell lines that prepare one class for `minato up`. They remove the ports that would be
// newly opened, and apply the source ranges of ingress-nginx's Service. shared is true for the class that uses minato's
// default Ingress Service.
func (rp *replacement) setupScriptLines(c *model.ProxyConfig, shared bool, all []*replacement) []string {
	name := model.ClassService(c.Class)
	if shared {
		name = model.IngressService
	}

	steps := []string{fmt.Sprintf("# class %s gets Service %s", c.Class, name)}
	for _, stream := range c.Streams {
		if !rp.isExposedToday(stream) {
			steps = append(steps, closeStreamLines(c, stream, all)...)
		}
	}

	if ranges := rp.sourceRanges(); len(ranges) > 0 {
		list, _ := json.Marshal(ranges) // cannot fail for strings
		service := fmt.Sprintf(sourceRangesServiceJSON, name.Namespace, name.Name, list)
		steps = append(steps, "echo "+shellQuote(service)+" | minato kubectl apply -f -")
	}
	return steps
}

func streamConfigMap(c *model.ProxyConfig, protocol model.Protocol) model.ObjectName {
	if protocol == model.UDP {
		return c.Flags.UDPServices
	}
	return c.Flags.TCPServices
}

// closeStreamLines returns the shell lines that remove a port from tcp-services or udp-services, because `minato up`
// exposes every port in these ConfigMaps. If another controller needs the entry, they only warn.
func closeStreamLines(c *model.ProxyConfig, stream model.Stream, all []*replacement) []string {
	configMap := streamConfigMap(c, stream.Protocol)
	needsEntry := func(other *replacement) bool {
		return streamConfigMap(other.proxyConfig(), stream.Protocol) == configMap && other.isExposedToday(stream)
	}
	if slices.ContainsFunc(all, needsEntry) {
		return []string{fmt.Sprintf("# WARNING: class %s would open port %d/%s, which only another class has today; first "+
			"give it a ConfigMap of its own instead of %s", c.Class, stream.Port, stream.Protocol, configMap)}
	}

	patch := fmt.Sprintf(`{"data": {"%d": null}}`, stream.Port)
	return []string{
		fmt.Sprintf("# keep port %d/%s of Service %s closed, as it is today", stream.Port, stream.Protocol, stream.Service),
		fmt.Sprintf("minato kubectl -n %s patch configmap %s --type merge -p %s",
			shellQuote(configMap.Namespace), shellQuote(configMap.Name), shellQuote(patch)),
	}
}

const sourceRangesServiceJSON = `{"apiVersion": "v1", "kind": "Service", "metadata": {"namespace": %q, "name": %q},
  "spec": {"type": "LoadBalancer", "externalTrafficPolicy": "Local", "ipFamilyPolicy": "PreferDualStack",
  "ports": [{"name": "http", "port": 80}, {"name": "https", "port": 443}], "loadBalancerSourceRanges": %s}}`
