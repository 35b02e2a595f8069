package nginx

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"minato/internal/model"
	"minato/internal/text/nginxconf"
)

var (
	// proxyPassPattern matches a scheme, a host, a port and a path. A name without a dot would be an upstream of nginx.
	proxyPassPattern = regexp.MustCompile(
		`^(?i:http(s?))://([\w-]+(?:\.[\w-]+)+\.?|\[[0-9a-fA-F:.]+\])(?::(\d+))?(/[\w./~@:+,=-]*)?$`)
	serviceHostPattern = regexp.MustCompile(`^([^.]+)\.([^.]+)\.svc(\.cluster\.local)?\.?$`)
	serverNamePattern  = regexp.MustCompile(`^[\w.-]+$`)
)

// maxProxyPasses bounds the pools that each path of a host needs.
const maxProxyPasses = 100

// compileProxyPass compiles the proxy_pass of a block, with the directives that are only for it. It returns the others.
func (c *compiler) compileProxyPass(s *model.Snippet, all []nginxconf.Directive, at blockContext) ([]nginxconf.Directive, error) {
	n := slices.IndexFunc(all, func(d nginxconf.Directive) bool { return d.Name == "proxy_pass" && !d.HasBlock })
	if n < 0 || c.reader.class == nil || (at != contextLocation && at != contextLocationIf) {
		return all, nil
	}

	p, err := parseProxyPass(all[n].Args)
	if err == nil {
		err = cmp.Or(c.reader.checkSnippetsAllowed(), c.checkProxyPass(p, at))
	}
	if err != nil {
		return nil, err
	}

	var own compiler
	name := strings.Trim(p.Host, ".")
	sendName := false
	rest := slices.DeleteFunc(slices.Concat(all[:n], all[n+1:]), func(d nginxconf.Directive) bool {
		value := strings.Join(d.Args, " ")
		switch d.Name {
		case "proxy_connect_timeout", "proxy_read_timeout", "proxy_send_timeout", "client_max_body_size":
			return own.compilePathSetting(d.Name, value) == nil
		case "proxy_ssl_server_name":
			sendName = value == "on"
			return true
		case "proxy_ssl_name":
			if serverNamePattern.MatchString(value) {
				name = value
			}
			return name == value || value == "$proxy_host"
		case "proxy_redirect":
			p.NoRedirect = p.NoRedirect || value == "off"
			return value == "off" || value == "default"
		}
		return false
	})

	var outer model.Upstream
	if c.name == "configuration-snippet" {
		outer = c.reader.Policy.Upstream
	}

	u := &p.Upstream
	u.ConnectTimeout = cmp.Or(own.connectTimeout, outer.ConnectTimeout)
	u.ReadTimeout = cmp.Or(own.readTimeout, outer.ReadTimeout)
	u.SendTimeout = cmp.Or(own.sendTimeout, outer.SendTimeout)
	p.MaxBody = own.maxBody
	p.BlockedCIDRs = c.reader.class.BlockedCIDRs
	if sendName && u.Protocol.UsesTLS() {
		u.ServerName = name
	}

	s.ProxyPass, c.proxyPasses = p, append(c.proxyPasses, p)
	return rest, nil
}

func parseProxyPass(words []string) (*model.ProxyPass, error) {
	m := proxyPassPattern.FindStringSubmatch(strings.Join(words, " "))
	if m == nil {
		return nil, errors.New("it needs an address such as http://NAME.NAMESPACE.svc:PORT/PATH, without variables")
	}

	p := &model.ProxyPass{
		Host:      strings.ToLower(strings.Trim(m[2], "[]")),
		Port:      80,
		Authority: m[2],
		Path:      m[4],
		Raw:       fmt.Sprintf("proxy_pass %.200s", m[0]),
	}
	if m[1] != "" {
		p.Port = 443
		p.Upstream.Protocol = model.HTTPS
	}

	if m[3] != "" {
		port, err := strconv.ParseUint(m[3], 10, 16)
		if err != nil || port == 0 {
			return nil, errInvalidArguments
		}
		if uint16(port) != p.Port {
			p.Port = uint16(port)
			p.Authority = m[2] + ":" + m[3]
		}
	}

	if name := serviceHostPattern.FindStringSubmatch(p.Host); name != nil {
		p.Service = model.ServiceName{Namespace: name[2], Name: name[1]}
	}
	return p, nil
}

// checkProxyPass says why requests must not go to a server. The proxy checks the addresses behind a name when it gets them.
func (c *compiler) checkProxyPass(p *model.ProxyPass, at blockContext) error {
	g := c.reader.class
	switch addr, err := netip.ParseAddr(strings.TrimSuffix(p.Host, ".")); {
	case g.Flags.NoExternalNames:
		return errors.New("the flag --disable-svc-external-name forbids it")
	case err == nil && !model.IsAllowedUpstreamAddr(addr):
		return errors.New("only the node itself may reach " + p.Host)
	case slices.Contains(g.snippets.upstreams, p.Host):
		return errors.New("it names an upstream of the key http-snippet")
	case len(g.FailClosed.All)+len(g.FailClosed.ModSecurity) > 0, len(g.BlockedCIDRs) > 0 && len(g.FailClosed.Lists) > 0:
		return errors.New("the class asks for a protection that minato cannot give")
	case p.Upstream.Protocol.UsesTLS() && c.reader.annotations[AnnotationPrefix+"proxy-ssl-secret"] != "":
		return errors.New("it cannot use the annotation proxy-ssl-secret")
	case p.Path != "" && at == contextLocationIf:
		return errors.New("it cannot have a path within a condition")
	case len(c.proxyPasses) == maxProxyPasses:
		return fmt.Errorf("there are more than %d", maxProxyPasses)
	}
	return nil
}

// addProxyPassHeader keeps a header for the servers of proxy_pass. One whose value is not known is removed, because they may
// trust it.
func (c *compiler) addProxyPassHeader(s *model.Snippet, d nginxconf.Directive, name string) {
	if d.Name != "proxy_set_header" {
		return
	}
	value, err := c.reader.parseTemplate(d.Args[1])
	if err != nil && s.ProxyPass != nil {
		c.unsupported = append(c.unsupported, "proxy_set_header ("+err.Error()+")")
	}
	s.ProxyPassHeaders = append(s.ProxyPassHeaders, model.Header{Name: name, Value: value})
}
