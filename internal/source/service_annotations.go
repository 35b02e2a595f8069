package source

import (
	"strconv"
	"strings"
	"time"

	"minato/internal/model"
	"minato/internal/text/typo"
)

// ignoreAnnotation reports that the Service works as without one of minato's annotations. why has the reason.
func ignoreAnnotation(w *model.Warnings, key string, why model.Finding) {
	why.Text = "annotation " + key + " is ignored: " + why.Text
	w.Add(why.CausedBy(model.KindAnnotation, model.ObjectName{Name: key}))
}

// ownAnnotation returns one of minato's annotations, and reports a misspelled one.
func ownAnnotation(annotations map[string]string, key string, w *model.Warnings) (text string, given bool) {
	misspelled := ""
	for other := range annotations {
		if typo.Similar(other, key) {
			misspelled = max(misspelled, other)
		}
	}
	if misspelled != "" {
		ignoreAnnotation(w, misspelled, model.SettingIgnored.Findingf("minato does not know it").Fixf("write %s", key))
	}
	text, given = annotations[key]
	return text, given
}

// drainTimeout returns nil if the annotation is missing or unusable.
func drainTimeout(s *model.Service, annotations map[string]string, w *model.Warnings) *time.Duration {
	text, given := ownAnnotation(annotations, model.DrainAnnotation, w)
	if !given {
		return nil
	}
	var why model.Finding
	switch timeout, err := time.ParseDuration(strings.TrimSpace(text)); {
	case err != nil || timeout < 0:
		why = model.ValueInvalid.Findingf("%.40q is not a duration of zero or more", text).
			Fixf("write a number with a unit (ms, s, m or h), such as 0s or 5m")
	case s.Headless, s.Type == model.TypeExternalName:
		why = model.SettingIgnored.With("the Service has no ClusterIP, so its clients connect to the backends directly",
			"let them use a Service with a ClusterIP, and annotate that one")
	case !s.Proxied:
		why = model.SettingIgnored.Findingf("minato does not proxy this Service")
	default:
		return &timeout
	}
	ignoreAnnotation(w, model.DrainAnnotation, why)
	return nil
}

func directReturn(s *model.Service, annotations map[string]string, w *model.Warnings) bool {
	text, given := ownAnnotation(annotations, model.DirectAnnotation, w)
	if !given {
		return false
	}
	var why model.Finding
	on, err := strconv.ParseBool(strings.TrimSpace(text))
	if err != nil {
		why = model.ValueInvalid.Findingf("%.40q is not a boolean", text).Fixf(`write "true" or "false"`)
	} else if on {
		why = s.DirectObstacle()
	}
	if why.Text != "" {
		ignoreAnnotation(w, model.DirectAnnotation, why)
	}
	return on && why.Text == ""
}
