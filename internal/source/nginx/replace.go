package nginx

import (
	"errors"
	"regexp"
	"strconv"
	"strings"

	"minato/internal/model"
	"minato/internal/text/redact"
)

var (
	// replacementWordPattern matches a word as nginx reads it, with or without quotes.
	replacementWordPattern = regexp.MustCompile(`^\s*(?:"((?:[^"\\]|\\.)*)"|'((?:[^'\\]|\\.)*)'|([^\s"';][^\s;]*))`)
)

// readReplacements reads how the redirects and the cookies of backends are changed.
func (r *reader) readReplacements() {
	p := &r.Policy.ProxyOptions
	from := r.getValidatedReplacement("proxy-redirect-from")
	to := r.getValidatedReplacement("proxy-redirect-to")
	switch {
	case from == "" || from == "off":
	case from == "default" || to == "" || to == "off": // the address that ingress-nginx gives all backends
		scheme := "http"
		if r.Policy.Upstream.Protocol.UsesTLS() {
			scheme = "https"
		}
		p.Location = r.buildReplacement("proxy-redirect-from", scheme+"://upstream_balancer/ /")
		if from != "default" {
			r.reportHint("proxy-redirect-from", "it has no effect without proxy-redirect-to")
		}
	default:
		p.Location = r.buildReplacement("proxy-redirect-from", from+" "+to)
	}

	p.CookiePath = r.buildReplacement("proxy-cookie-path", r.getValidatedReplacement("proxy-cookie-path"))
	p.CookieDomain = r.buildReplacement("proxy-cookie-domain", r.getValidatedReplacement("proxy-cookie-domain"))
}

// getValidatedReplacement returns a value for a replacement. If the ingress-nginx of the class has ignored it, its default counts.
func (r *reader) getValidatedReplacement(name string) string {
	value := r.getString(name)
	if !r.isValidationEnabled() || isValidURL(r.annotations[AnnotationPrefix+name]) {
		return value
	}
	r.reportHint(name, "as in ingress-nginx, variables, expressions and quotes have no effect here without its flag "+
		"--enable-annotation-validation=false")
	return strings.TrimSpace(r.class.annotationDefaults[name])
}

// buildReplacement reads two words: what is replaced, and by what. It returns nil if nothing is.
func (r *reader) buildReplacement(name, text string) *model.Replacement {
	if text == "" || text == "off" {
		return nil
	}
	out, err := r.parseReplacement(text, name == "proxy-cookie-domain")
	if err != nil {
		r.reportProblem(name, "cannot read the replacement %.200q: %s", redact.Text(text), redact.ParseError(err))
		return nil
	}
	return out
}

func (r *reader) parseReplacement(text string, domain bool) (out *model.Replacement, err error) {
	var words []string
	for m := replacementWordPattern.FindStringSubmatch(text); m != nil; m = replacementWordPattern.FindStringSubmatch(text) {
		words = append(words, strings.NewReplacer(`\\`, `\`, `\"`, `"`, `\'`, `'`).Replace(m[1]+m[2]+m[3]))
		text = text[len(m[0]):]
	}

	if len(words) != 2 || text != "" {
		return nil, errors.New("write the old and the new value, each as one word")
	}

	out = new(model.Replacement)
	from, to := words[0], words[1]
	if expression, is := strings.CutPrefix(from, "~"); is {
		if expression, is = strings.CutPrefix(expression, "*"); is || domain {
			expression = "(?i)" + expression
		}
		out.Pattern, err = regexp.Compile(expression)
	} else {
		if domain {
			from = strings.TrimPrefix(from, ".")
			to = strings.TrimPrefix(to, ".")
		}
		out.From, err = r.parseTemplate(from)
	}

	if err == nil {
		out.To, err = r.parseTemplate(to)
	}
	return out, err
}

// readRedirectOptions reads how the addresses of the proxy's own redirects are written.
func (r *reader) readRedirectOptions() {
	p := &r.Policy.ProxyOptions
	p.PortInRedirects = r.getBool("use-port-in-redirects")
	p.TrimSlash = !r.getBool("preserve-trailing-slash") && r.class != nil
	p.RelativeRedirects = r.getBool("relative-redirects")
	if r.class != nil && !p.RelativeRedirects {
		p.RelativeRedirects, _ = strconv.ParseBool(r.class.annotationDefaults["relative-redirects"]) // no Ingress can undo it
	}
}

// readRedirectStatus reads the status of the redirects to HTTPS and for "www.".
func (g *GlobalConfig) readRedirectStatus(keys *reader) {
	g.RedirectStatus, _ = strconv.Atoi(keys.getEnum("http-redirect-code", "308", "301", "302", "307"))
}
