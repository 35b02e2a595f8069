// Package legacyroute translates the fields of HTTPRoutes and GRPCRoutes that Gateway API 1.7 has renamed. It works on
// decoded JSON, because the Go types of 1.7 lack the old fields.
package legacyroute

import (
	"maps"
	"slices"
)

// Object is a decoded JSON object.
type Object = map[string]any

// Translate returns the spec of a route with the fields of 1.7 instead of those of 1.6. It does not modify spec.
func Translate(spec Object) Object {
	translated, _ := editSessions(spec, func(session Object) bool {
		hadOldFields := session["sessionName"] != nil || session["cookieConfig"] != nil
		addNewFields(session)
		delete(session, "sessionName")
		delete(session, "cookieConfig")
		return hadOldFields
	})
	return translated
}

// AddNewFields returns the spec of a route with the fields of 1.7 beside those of 1.6. The CRDs of either version then
// prune the other's fields, and leave the same settings. It does not modify spec.
func AddNewFields(spec Object) (_ Object, changed bool) { return editSessions(spec, addNewFields) }

// editSessions calls edit with a copy of each rule's sessionPersistence, and keeps the copy if edit returns true.
func editSessions(spec Object, edit func(session Object) bool) (_ Object, changed bool) {
	rules, _ := spec["rules"].([]any)
	for i, entry := range rules {
		rule, _ := entry.(Object)
		session, ok := rule["sessionPersistence"].(Object)
		if !ok {
			continue
		}
		session = maps.Clone(session)
		if !edit(session) {
			continue
		}

		if !changed {
			spec = maps.Clone(spec)
			spec["rules"] = slices.Clone(rules)
			changed = true
		}
		rule = maps.Clone(rule)
		rule["sessionPersistence"] = session
		spec["rules"].([]any)[i] = rule
	}
	return spec, changed
}

// addNewFields copies sessionName and cookieConfig to cookie or header, unless these have their own values. It adds
// even an empty cookie, because 1.7 requires one.
func addNewFields(session Object) (changed bool) {
	field := "cookie"
	if session["type"] == "Header" {
		field = "header"
	}

	settings := Object{}
	if config, ok := session["cookieConfig"].(Object); ok && field == "cookie" {
		maps.Copy(settings, config)
	}
	if name := session["sessionName"]; name != nil {
		settings["name"] = name
	}

	current, exists := session[field].(Object)
	maps.Copy(settings, current)
	session[field] = settings
	return !exists || len(settings) > len(current)
}
