package nginx

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/text/redact"
)

// variablePattern matches an nginx variable, written as $name or ${name}, or a regex group from $1 to $9.
var variablePattern = regexp.MustCompile(`\$(?:[1-9]|\{[1-9]\}|[A-Za-z_]\w*|\{[A-Za-z_]\w*\})`)

// requestVariablePattern matches the variables whose values come from the request and its route.
var requestVariablePattern = regexp.MustCompile(
	`^([1-9]|scheme|https|host|http_host|best_http_host|server_name|request|` +
		`request_uri|escaped_request_uri|uri|document_uri|args|query_string|is_args|remote_addr|binary_remote_addr|` +
		`realip_remote_addr|request_method|server_port|server_protocol|req_id|request_id|pass_access_scheme|pass_port|` +
		`pass_server_port|proxy_add_x_forwarded_for|remote_user|content_type|content_length|connection_upgrade|msec|` +
		`time_iso8601|status|literal_dollar|namespace|ingress_name|service_name|service_port|location_path|` +
		`proxy_host|proxy_upstream_name|(http|arg|cookie|sent_http)_.+)$`)

// knownVariablePatterns matches all variables that the proxy can evaluate. It must be kept in sync with
// exchange.variableValue in package filter.
var knownVariablePatterns = []*regexp.Regexp{requestVariablePattern, tlsVariablePattern}

func isKnownVariable(name string) bool {
	return slices.ContainsFunc(knownVariablePatterns, func(pattern *regexp.Regexp) bool {
		return pattern.MatchString(name)
	})
}

// variableName returns "host" for "$host" or "${host}". It returns "" if text is not exactly one variable. The name is
// converted to lower case, unless it refers to a cookie.
func variableName(text string) string {
	if variablePattern.FindString(text) != text {
		return ""
	}

	name := strings.Trim(text, "${}")
	if strings.HasPrefix(name, "cookie_") || strings.HasPrefix(name, "upstream_cookie_") {
		return name
	}
	return strings.ToLower(name)
}

// parseTemplate parses a string with nginx variables. It returns an error for a variable that the proxy does not know.
func (r *reader) parseTemplate(text string) (model.Template, error) {
	var template model.Template
	rest := text
	for rest != "" {
		literalEnd := strings.IndexByte(rest, '$')
		if literalEnd < 0 {
			literalEnd = len(rest)
		}
		if literalEnd > 0 {
			template = append(template, model.TemplatePart{Literal: rest[:literalEnd]})
			rest = rest[literalEnd:]
			continue
		}

		match := variablePattern.FindStringSubmatchIndex(rest)
		if match == nil || match[0] != 0 {
			return nil, fmt.Errorf(`"$" begins the name of a variable`)
		}
		variable := rest[:match[1]]
		rest = rest[match[1]:]

		name, ok := r.resolveVariable(variableName(variable))
		if !ok {
			return nil, unknownVariableError(text, variable)
		}
		template = append(template, model.TemplatePart{Variable: name})
	}
	return template, nil
}

// resolveVariable returns the name that an nginx variable has in a model.Template, and whether the proxy knows it.
func (r *reader) resolveVariable(name string) (string, bool) {
	if resolved, ok := r.snippetVariables[name]; ok {
		return resolved, true
	}
	// In nginx, $upstream_http_NAME is a header of the backend's response. model.Template calls that sent_http_NAME, and
	// reserves upstream_http_NAME for the auth server's response.
	if header, ok := strings.CutPrefix(name, "upstream_http_"); ok {
		return "sent_http_" + header, true
	}
	return name, isKnownVariable(name)
}

// unknownVariableError returns the error for an unknown variable in text. It does not name the variable if that could
// be part of a credential in a URL.
func unknownVariableError(text, variable string) error {
	if !strings.Contains(redact.URL(text), variable) {
		return errors.New("a variable in its login or its query is not known")
	}
	return fmt.Errorf("variable $%s is not known", variableName(variable))
}

// getTemplate parses an annotation as a string with nginx variables. An invalid value is reported, and yields nil.
func (r *reader) getTemplate(name string) model.Template {
	template, err := r.parseTemplate(r.getString(name))
	if err != nil {
		r.reportProblem(name, "%v", err)
	}
	return template
}
