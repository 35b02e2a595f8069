package check

import (
	"errors"
	"path"
	"regexp"
	"slices"
	"strings"

	"minato/internal/model"
)

// IgnoreAnnotated sets aside the findings whose objects accept them. annotation returns an object's
// model.IgnoreAnnotation. The pod and the ConfigMap of a call can accept its finding too.
func (r *Report) IgnoreAnnotated(annotation func(model.ObjectRef) string) {
	r.ignore(func(f Entry) bool {
		written := annotation(f.Object())
		if c := f.Call; c != nil {
			written += "," + annotation(model.ObjectRef{Kind: "Pod", ObjectName: c.Pod})
			if c.ConfigMap != "" {
				written += "," + annotation(model.ObjectRef{
					Kind:       "ConfigMap",
					ObjectName: model.ObjectName{Namespace: c.Namespace, Name: c.ConfigMap},
				})
			}
		}
		codes := strings.FieldsFunc(written, func(c rune) bool { return c == ',' || c <= ' ' })
		return slices.ContainsFunc(codes, func(code string) bool { return strings.EqualFold(code, string(f.Code)) })
	})
}

// Exception accepts the findings with a code: all of them, or those of one object, file or folder.
type Exception struct{ code, where string }

var exception = regexp.MustCompile(`^([A-Za-z]+)(?:=(.+))?$`)

// ParseException reads CODE, CODE=NAMESPACE/NAME or CODE=PATH.
func ParseException(text string) (Exception, error) {
	parts := exception.FindStringSubmatch(text)
	if parts == nil {
		return Exception{}, errors.New("must be CODE, CODE=NAMESPACE/NAME or CODE=PATH, as in NoEndpoints=shop/web")
	}
	return Exception{parts[1], parts[2]}, nil
}

func (e Exception) String() string { return strings.TrimSuffix(e.code+"="+e.where, "=") }

func (e Exception) covers(f Entry) bool {
	return strings.EqualFold(e.code, string(f.Code)) && (e.where == "" || e.where == f.Namespace+"/"+f.Name ||
		strings.HasPrefix(f.File+"/", path.Clean(e.where)+"/"))
}

// Ignore sets aside the findings that the exceptions cover. It records those that cover none: they may be misspelled.
func (r *Report) Ignore(exceptions []Exception) {
	r.ignore(func(f Entry) bool {
		return slices.ContainsFunc(exceptions, func(e Exception) bool { return e.covers(f) })
	})
	for _, e := range exceptions {
		if !slices.ContainsFunc(r.Ignored, e.covers) {
			r.UnusedExceptions = append(r.UnusedExceptions, e.String())
		}
	}
}

func (r *Report) ignore(accepted func(Entry) bool) {
	for _, list := range []*[]Entry{&r.Invalid, &r.Findings, &r.Notes} {
		*list = slices.DeleteFunc(*list, func(f Entry) bool {
			if !accepted(f) {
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
