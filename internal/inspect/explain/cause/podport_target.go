package cause

import (
	"slices"
	"strconv"

	"minato/internal/model"
	"minato/internal/text/typo"
)

// likelyTargets returns the declared ports of the first suspect pod that the Service may have meant instead of the
// undeclared one. A port that the Service already targets has its own purpose.
func (pc *PortCheck) likelyTargets() (targets []model.Port) {
	for _, declared := range pc.SuspectPods[0].Ports {
		isCandidate := slices.Contains(pc.FirstSuspect.alternativePorts, declared.Port)
		if declared.Port == pc.Port || (isCandidate && !pc.hasOtherRole(declared) && !pc.isTargeted(declared)) {
			targets = append(targets, declared)
		}
	}
	return targets
}

// hasOtherRole reports whether only one of the failing Service port and a declared port is for metrics. The other one
// serves the application's clients.
func (pc *PortCheck) hasOtherRole(declared model.Port) bool {
	wantsMetrics := model.IsMonitoringName(pc.Service.Name.Name) || pc.hasFailingPortName(model.IsMonitoringName)
	if !wantsMetrics {
		return model.IsMonitoringName(declared.Name)
	}

	mayServeMetrics := model.IsMonitoringName(declared.Name) || model.IsMonitoringName(pc.SuspectPods[0].Owner) ||
		pc.isSimilar(declared)
	return !mayServeMetrics && (declared.Name != "" || model.IsCommonWebPort(declared.Port))
}

// isSimilar reports whether a declared port has the name of the failing Service port, or nearly its number.
func (pc *PortCheck) isSimilar(declared model.Port) bool {
	hasSameName := declared.Name != "" && pc.hasFailingPortName(func(name string) bool { return name == declared.Name })
	return hasSameName || typo.IsOneEditApart(strconv.Itoa(int(declared.Port)), strconv.Itoa(int(pc.Port)))
}

func (pc *PortCheck) likelyTargetNumbers() (numbers []uint16) {
	for _, target := range pc.likelyTargets() {
		numbers = append(numbers, target.Port)
	}
	return slices.Compact(slices.Sorted(slices.Values(numbers)))
}

func (pc *PortCheck) isTargeted(declared model.Port) bool {
	return len(servicePortsForTarget(pc.Service, declared.Port, declared.Protocol)) > 0
}

// hasFailingPortName reports whether a Service port that leads to the undeclared port has a name that matches.
func (pc *PortCheck) hasFailingPortName(matches func(name string) bool) bool {
	failing := servicePortsForTarget(pc.Service, pc.Port, pc.Protocol)
	return slices.ContainsFunc(failing, func(p model.Port) bool { return matches(p.Name) })
}

// isPlaceholderName reports whether a port's name says that it exists only because a Service once needed a port.
func isPlaceholderName(name string) bool {
	return slices.Contains([]string{"unused", "dummy", "placeholder", "headless"}, name)
}

// MayOnlyLackDeclaration reports whether nothing but a missing containerPort speaks against the targetPort. Kubernetes
// does not require that declaration, and many authors leave it out.
func (pc *PortCheck) MayOnlyLackDeclaration() bool {
	if !pc.FirstSuspect.PortNotDeclared || pc.Service == nil || len(pc.SuspectPods) < pc.PodCount {
		return false
	}

	targets := pc.likelyTargets()
	if slices.ContainsFunc(targets, func(p model.Port) bool { return p.Port == pc.Port }) { // with another protocol
		return false
	}

	// A gateway of Istio opens the ports that its configuration asks for.
	pod := pc.SuspectPods[0]
	isIstioGateway := slices.Equal(pod.Containers, []string{"istio-proxy"})
	if len(targets) == 0 || isIstioGateway || (pc.Service.Headless && pc.hasFailingPortName(isPlaceholderName)) {
		return true
	}
	if !slices.ContainsFunc(pod.Ports, pc.isTargeted) {
		return false
	}

	// Other ports of the Service are declared, so the list may only be incomplete. A mistake would leave a declared port
	// without a purpose: one with the same name or a similar number, or the only one, unless its name tells its purpose.
	if slices.ContainsFunc(targets, pc.isSimilar) {
		return false
	}
	isNamed := func(name string) bool { return name != "" }
	return len(targets) > 1 || (isNamed(targets[0].Name) && pc.hasFailingPortName(isNamed))
}
