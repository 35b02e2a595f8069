package source

import (
	"time"

	"minato/internal/model"
	"minato/internal/source/annotation"
)

// drainTimeout returns nil if the annotation is missing or unusable.
func drainTimeout(s *model.Service, own annotation.Values, w *model.Warnings) *time.Duration {
	timeout, given := own.Duration(model.DrainAnnotation)
	if !given {
		return nil
	}

	var why model.Finding
	switch {
	case s.Headless, s.Type == model.TypeExternalName:
		why = model.SettingIgnored.Finding("the Service has no ClusterIP, so its clients connect to the backends directly",
			"let them use a Service with a ClusterIP, and annotate that one")
	case !s.Proxied:
		why = model.SettingIgnored.Findingf("minato does not proxy this Service")
	default:
		return new(timeout)
	}

	w.Add(annotation.IgnoredFinding(model.DrainAnnotation, why))
	return nil
}

func directReturn(s *model.Service, own annotation.Values, w *model.Warnings) bool {
	if !own.Enabled(model.DSRAnnotation) {
		return false
	}
	if why := s.DSRBlocker(); why.Text != "" {
		w.Add(annotation.IgnoredFinding(model.DSRAnnotation, why))
		return false
	}
	return true
}
