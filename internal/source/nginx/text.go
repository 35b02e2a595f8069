package nginx

import (
	"fmt"
	"regexp"
	"strings"

	"minato/internal/model"
)

// variable matches a variable in a text: $name or ${name}. A group of an expression has one digit.
var variable = regexp.MustCompile(`\$(?:([1-9])|\{([1-9])\}|([a-z_][a-z0-9_]*)|\{([a-z_][a-z0-9_]*)\})`)

// requestVariable matches the variables whose values the proxy knows.
var requestVariable = regexp.MustCompile(`^([1-9]|scheme|host|http_host|best_http_host|request_uri|` +
	`escaped_request_uri|uri|args|query_string|is_args|remote_addr|binary_remote_addr|request_method|server_port|req_id|` +
	`request_id|pass_access_scheme|pass_server_port|proxy_add_x_forwarded_for|remote_user|` +
	`namespace|ingress_name|service_name|service_port|location_path|(http|arg|cookie)_.+)$`)

// parse reads a text with variables. It has an error for a variable that the proxy does not know.
func (r *reader) parse(s string) (model.Text, error) {
	var out model.Text
	for s != "" {
		at := strings.IndexByte(s, '$')
		if at < 0 {
			at = len(s)
		}
		if at > 0 {
			out = append(out, model.TextPart{Literal: s[:at]})
			s = s[at:]
			continue
		}
		m := variable.FindStringSubmatchIndex(s)
		if m == nil || m[0] != 0 {
			return nil, fmt.Errorf(`"$" begins the name of a variable`)
		}
		name := strings.Trim(s[:m[1]], "${}")
		if header, ok := r.authVariables[name]; ok {
			name = header
		} else if !requestVariable.MatchString(name) && !tlsVariable.MatchString(name) {
			return nil, fmt.Errorf("variable $%s is not known", name)
		}
		out = append(out, model.TextPart{Variable: name})
		s = s[m[1]:]
	}
	return out, nil
}

// variables reads an annotation as text with variables.
func (r *reader) variables(name string) model.Text {
	t, err := r.parse(r.text(name))
	if err != nil {
		r.problem(name, "%v", err)
	}
	return t
}
