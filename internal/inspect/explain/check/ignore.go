package check

import (
	"errors"
	"path"
	"regexp"
	"slices"
	"strings"

	"minato/internal/model"
)

// IgnoreAnnotated moves a finding to r.Ignored if the object's ignore annotation (model.IgnoreAnnotation) lists the
// finding's code. The annotation func returns that annotation for an object. For a finding about a Call, the calling
// pod and the ConfigMap with the address may carry the annotation too.
func (r *Report) IgnoreAnnotated(annotation func(model.ObjectRef) string) {
	r.moveToIgnored(func(f Entry) bool {
		codeList := annotation(f.Object())
		if c := f.Call; c != nil {
			codeList += "," + annotation(model.ObjectRef{Kind: "Pod", ObjectName: c.Pod})
			if c.ConfigMap != "" {
				codeList += "," + annotation(model.ObjectRef{
					Kind:       "ConfigMap",
					ObjectName: model.ObjectName{Namespace: c.Namespace, Name: c.ConfigMap},
				})
			}
		}

		codes := strings.FieldsFunc(codeList, func(c rune) bool { return c == ',' || c <= ' ' })
		return slices.ContainsFunc(codes, func(code string) bool { return strings.EqualFold(code, string(f.Code)) })
	})
}

// IgnoreRule is one --ignore argument. It matches the findings with a code, optionally only in one object, file or
// directory.
type IgnoreRule struct{ code, scope string }

var exceptionPattern = regexp.MustCompile(`^([A-Za-z]+)(?:=(.+))?$`)

// ParseIgnoreRule reads CODE, CODE=NAMESPACE/NAME or CODE=PATH.
func ParseIgnoreRule(text string) (IgnoreRule, error) {
	parts := exceptionPattern.FindStringSubmatch(text)
	if parts == nil {
		return IgnoreRule{}, errors.New("must be CODE, CODE=NAMESPACE/NAME or CODE=PATH, as in NoEndpoints=shop/web")
	}
	return IgnoreRule{code: parts[1], scope: parts[2]}, nil
}

func (e IgnoreRule) String() string { return strings.TrimSuffix(e.code+"="+e.scope, "=") }

func (e IgnoreRule) covers(f Entry) bool {
	if !strings.EqualFold(e.code, string(f.Code)) {
		return false
	}
	return e.scope == "" || e.scope == f.Namespace+"/"+f.Name || strings.HasPrefix(f.File+"/", path.Clean(e.scope)+"/")
}

// Ignore moves the findings that the exceptions cover to Ignored. It records exceptions that cover no finding, because
// they may be misspelled.
func (r *Report) Ignore(exceptions []IgnoreRule) {
	r.moveToIgnored(func(f Entry) bool {
		return slices.ContainsFunc(exceptions, func(e IgnoreRule) bool { return e.covers(f) })
	})
	for _, e := range exceptions {
		coversOld := r.Base != nil && slices.ContainsFunc(r.Base.OldEntries, e.covers)
		if !coversOld && !slices.ContainsFunc(r.Ignored, e.covers) {
			r.UnusedIgnoreRules = append(r.UnusedIgnoreRules, e.String())
		}
	}
}

func (r *Report) moveToIgnored(isIgnored func(Entry) bool) {
	for _, list := range []*[]Entry{&r.Invalid, &r.Findings, &r.Notes} {
		*list = slices.DeleteFunc(*list, func(f Entry) bool {
			if !isIgnored(f) {
				return false
			}
			r.Ignored = append(r.Ignored, f)
			if f.Severity == Invalid {
				r.Errors = slices.DeleteFunc(r.Errors, func(text string) bool { return text == f.String() })
			}
			return true
		})
	}
}
