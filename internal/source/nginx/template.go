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

// variablePattern matches a variable in a text: $name or ${name}. A group of an expression has one digit.
var variablePattern = regexp.MustCompile(`\$(?:[1-9]|\{[1-9]\}|[A-Za-z_]\w*|\{[A-Za-z_]\w*\})`)

// requestVariablePattern matches the variables that follow from a request and its rule.
var requestVariablePattern = regexp.MustCompile(`^([1-9]|scheme|https|host|http_host|best_http_host|server_name|request|` +
	`request_uri|escaped_request_uri|uri|document_uri|args|query_string|is_args|remote_addr|binary_remote_addr|` +
	`realip_remote_addr|request_method|server_port|server_protocol|req_id|request_id|pass_access_scheme|pass_port|` +
	`pass_server_port|proxy_add_x_forwarded_for|remote_user|content_type|content_length|connection_upgrade|msec|` +
	`time_iso8601|status|literal_dollar|namespace|ingress_name|service_name|service_port|location_path|` +
	`proxy_host|proxy_upstream_name|(http|arg|cookie|sent_http)_.+)$`)

// knownVariablePatterns has an entry for each part of the proxy that has variables. See exchange.value in package filter.
var knownVariablePatterns = []*regexp.Regexp{requestVariablePattern, tlsVariablePattern}

func isKnownVariable(name string) bool {
	return slices.ContainsFunc(knownVariablePatterns, func(known *regexp.Regexp) bool { return known.MatchString(name) })
}

// variableName returns the name if a text is just one variable, and is empty otherwise. Only names of cookies keep
// their case.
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

// parseTemplate reads a text with variables. It has an error for a variable that the proxy does not know.
func (r *reader) parseTemplate(s string) (model.Template, error) {
	var out model.Template
	whole := s
	for s != "" {
		at := strings.IndexByte(s, '$')
		if at < 0 {
			at = len(s)
		}

		if at > 0 {
			out = append(out, model.TemplatePart{Literal: s[:at]})
			s = s[at:]
			continue
		}

		m := variablePattern.FindStringSubmatchIndex(s)
		if m == nil || m[0] != 0 {
			return nil, fmt.Errorf(`"$" begins the name of a variable`)
		}

		name := variableName(s[:m[1]])
		if header, ok := r.snippetVariables[name]; ok {
			name = header
		} else if header, ok := strings.CutPrefix(name, "upstream_http_"); ok {
			name = "sent_http_" + header // that of the backend; in a model.Template, the name is for the server of auth-url
		} else if !isKnownVariable(name) {
			return nil, unknownVariableError(whole, s[:m[1]])
		}

		out = append(out, model.TemplatePart{Variable: name})
		s = s[m[1]:]
	}
	return out, nil
}

// unknownVariableError returns the error for a variable in a text. It names none that may be a part of a URL's password.
func unknownVariableError(text, written string) error {
	if !strings.Contains(redact.URL(text), written) {
		return errors.New("a variable in its login or its query is not known")
	}
	return fmt.Errorf("variable $%s is not known", variableName(written))
}

// getTemplate reads an annotation as text with variables.
func (r *reader) getTemplate(name string) model.Template {
	t, err := r.parseTemplate(r.getString(name))
	if err != nil {
		r.reportProblem(name, "%v", err)
	}
	return t
}
