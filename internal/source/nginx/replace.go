package nginx

import (
	"errors"
	"regexp"
	"strconv"
	"strings"

	"minato/internal/model"
	"minato/internal/text/redact"
)

// replacementWordPattern matches one nginx argument: double-quoted, single-quoted or bare.
var replacementWordPattern = regexp.MustCompile(`^\s*(?:"((?:[^"\\]|\\.)*)"|'((?:[^'\\]|\\.)*)'|([^\s"';][^\s;]*))`)

// readResponseRewrites reads the annotations that rewrite the redirects and cookies in backend responses.
func (r *reader) readResponseRewrites() {
	options := &r.Policy.ProxyOptions

	from := r.getValidatedReplacement("proxy-redirect-from")
	to := r.getValidatedReplacement("proxy-redirect-to")
	switch {
	case from == "" || from == "off": // redirects are not rewritten
	case from == "default" || to == "" || to == "off":
		// Apply "proxy_redirect default", which removes the proxy_pass URL from the Location header. In ingress-nginx, the
		// host of that URL is always upstream_balancer.
		scheme := "http"
		if r.Policy.Upstream.Protocol.UsesTLS() {
			scheme = "https"
		}
		options.Location = r.buildReplacement("proxy-redirect-from", scheme+"://upstream_balancer/ /")
		if from != "default" {
			r.reportHint("proxy-redirect-from", "it has no effect without proxy-redirect-to")
		}
	default:
		options.Location = r.buildReplacement("proxy-redirect-from", from+" "+to)
	}

	options.CookiePath = r.buildReplacement("proxy-cookie-path", r.getValidatedReplacement("proxy-cookie-path"))
	options.CookieDomain = r.buildReplacement("proxy-cookie-domain", r.getValidatedReplacement("proxy-cookie-domain"))
}

// getValidatedReplacement returns the value of an annotation such as proxy-cookie-path. If ingress-nginx would reject
// the value as invalid, it returns the default from the class's ConfigMap instead.
func (r *reader) getValidatedReplacement(name string) string {
	value := r.getString(name)
	if !r.isValidationEnabled() || isValidURL(r.annotations[AnnotationPrefix+name]) {
		return value
	}

	r.reportHint(name, "as in ingress-nginx, variables, expressions and quotes have no effect here without its flag "+
		"--enable-annotation-validation=false")
	return strings.TrimSpace(r.takenOverClass.annotationDefaults[name])
}

// buildReplacement parses text of the form "OLD NEW". It returns nil if text is empty or "off". It also returns nil if
// text is invalid, and then reports a problem for the annotation name.
func (r *reader) buildReplacement(name, text string) *model.Replacement {
	if text == "" || text == "off" {
		return nil
	}

	isDomain := name == "proxy-cookie-domain"
	replacement, err := r.parseReplacement(text, isDomain)
	if err != nil {
		r.reportProblem(name, "cannot read the replacement %.200q: %s", redact.Text(text), redact.ParseError(err))
		return nil
	}
	return replacement
}

// parseReplacement parses "OLD NEW", where OLD is a regular expression if it begins with "~" or "~*". For a cookie
// domain, expressions ignore case, and plain values lose their leading dot.
func (r *reader) parseReplacement(text string, isDomain bool) (*model.Replacement, error) {
	words, rest := splitReplacementWords(text)
	if len(words) != 2 || rest != "" {
		return nil, errors.New("write the old and the new value, each as one word")
	}
	from, to := words[0], words[1]

	replacement := new(model.Replacement)
	var err error
	if expr, isRegex := strings.CutPrefix(from, "~"); isRegex {
		expr, ignoreCase := strings.CutPrefix(expr, "*")
		if ignoreCase || isDomain {
			expr = "(?i)" + expr
		}
		replacement.Pattern, err = compileAnnotationRegex(expr)
	} else {
		if isDomain {
			from = strings.TrimPrefix(from, ".")
			to = strings.TrimPrefix(to, ".")
		}
		replacement.From, err = r.parseTemplate(from)
	}
	if err != nil {
		return nil, err
	}

	replacement.To, err = r.parseTemplate(to)
	return replacement, err
}

// splitReplacementWords splits text into unquoted nginx arguments. rest is the remainder that could not be parsed.
func splitReplacementWords(text string) (words []string, rest string) {
	for {
		match := replacementWordPattern.FindStringSubmatch(text)
		if match == nil {
			return words, text
		}

		word := match[1] + match[2] + match[3] // only one of the groups has matched
		words = append(words, strings.NewReplacer(`\\`, `\`, `\"`, `"`, `\'`, `'`).Replace(word))
		text = text[len(match[0]):]
	}
}

// readRedirectOptions reads the annotations that shape the URLs in the proxy's own redirects.
func (r *reader) readRedirectOptions() {
	options := &r.Policy.ProxyOptions
	options.PortInRedirects = r.getBool("use-port-in-redirects")
	options.TrimSlash = !r.getBool("preserve-trailing-slash") && r.takenOverClass != nil

	// An Ingress cannot turn relative redirects off if the ConfigMap turns them on.
	options.RelativeRedirects = r.getBool("relative-redirects")
	if r.takenOverClass != nil && !options.RelativeRedirects {
		options.RelativeRedirects, _ = strconv.ParseBool(r.takenOverClass.annotationDefaults["relative-redirects"])
	}
}

// readRedirectStatus reads the status code for HTTPS redirects and "www." redirects.
func (g *GlobalConfig) readRedirectStatus(keys *reader) {
	code := keys.getEnum("http-redirect-code", "308", "301", "302", "307")
	g.RedirectStatus, _ = strconv.Atoi(code)
}
