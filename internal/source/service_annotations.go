package source

import (
	"time"

	"minato/internal/model"
	"minato/internal/source/annotation"
)

// parseDrainTimeout returns the value of the drain annotation. It returns nil if the annotation is not set, or cannot
// apply to this Service.
func parseDrainTimeout(svc *model.Service, annotations annotation.Values, warnings *model.Warnings) *time.Duration {
	timeout, ok := annotations.Duration(model.DrainAnnotation)
	if !ok {
		return nil
	}

	var reason model.Finding
	switch {
	case svc.Headless, svc.Type == model.TypeExternalName:
		reason = model.SettingIgnored.Finding("the Service has no ClusterIP, so its clients connect to the backends directly",
			"let them use a Service with a ClusterIP, and annotate that one")
	case !svc.Proxied:
		reason = model.SettingIgnored.Findingf("minato does not proxy this Service")
	default:
		return new(timeout)
	}

	warnings.Add(annotation.IgnoredFinding(model.DrainAnnotation, reason))
	return nil
}

// shouldUseDSR reports whether a Service requests direct server return and is able to use it. It adds a warning if the
// request must be ignored.
func shouldUseDSR(svc *model.Service, annotations annotation.Values, warnings *model.Warnings) bool {
	if !annotations.Enabled(model.DSRAnnotation) {
		return false
	}
	if blocker := svc.DSRBlocker(); blocker.Text != "" {
		warnings.Add(annotation.IgnoredFinding(model.DSRAnnotation, blocker))
		return false
	}
	return true
}
