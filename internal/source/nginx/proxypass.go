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
	// passAddress matches a scheme, a host, a port and a path. A name without a dot would be an upstream of nginx.
	passAddress = regexp.MustCompile(
		`^(?i:http(s?))://([\w-]+(?:\.[\w-]+)+\.?|\[[0-9a-fA-F:.]+\])(?::(\d+))?(/[\w./~@:+,=-]*)?$`)
	serviceHost = regexp.MustCompile(`^([^.]+)\.([^.]+)\.svc(\.cluster\.local)?\.?$`)
	plainName   = regexp.MustCompile(`^[\w.-]+$`)
)

// maxPasses bounds the pools that each path of a host needs.
const maxPasses = 100

// pass compiles the proxy_pass of a block, with the directives that are only for it. It returns the others.
func (c *compiler) pass(s *model.Snippet, all []nginxconf.Directive, at place) ([]nginxconf.Directive, error) {
	n := slices.IndexFunc(all, func(d nginxconf.Directive) bool { return d.Name == "proxy_pass" && !d.HasBlock })
	if n < 0 || c.r.class == nil || (at != inLocation && at != inIf) {
		return all, nil
	}

	p, err := parsePass(all[n].Args)
	if err == nil {
		err = cmp.Or(c.r.mayOpen(), c.allowPass(p, at))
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
			return own.pathSetting(d.Name, value) == nil
		case "proxy_ssl_server_name":
			sendName = value == "on"
			return true
		case "proxy_ssl_name":
			if plainName.MatchString(value) {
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
		outer = c.r.Policy.Upstream
	}

	u := &p.Upstream
	u.ConnectTimeout = cmp.Or(own.connect, outer.ConnectTimeout)
	u.ReadTimeout = cmp.Or(own.read, outer.ReadTimeout)
	u.SendTimeout = cmp.Or(own.send, outer.SendTimeout)
	p.MaxBody = own.maxBody
	p.BlockedCIDRs = c.r.class.BlockedCIDRs
	if sendName && u.Protocol.UsesTLS() {
		u.ServerName = name
	}

	s.ProxyPass, c.passes = p, append(c.passes, p)
	return rest, nil
}

func parsePass(words []string) (*model.ProxyPass, error) {
	m := passAddress.FindStringSubmatch(strings.Join(words, " "))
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
			return nil, errArguments
		}
		if uint16(port) != p.Port {
			p.Port = uint16(port)
			p.Authority = m[2] + ":" + m[3]
		}
	}

	if name := serviceHost.FindStringSubmatch(p.Host); name != nil {
		p.Service = model.ServiceName{Namespace: name[2], Name: name[1]}
	}
	return p, nil
}

// allowPass says why requests must not go to a server. The proxy checks the addresses behind a name when it gets them.
func (c *compiler) allowPass(p *model.ProxyPass, at place) error {
	g := c.r.class
	switch addr, err := netip.ParseAddr(strings.TrimSuffix(p.Host, ".")); {
	case g.Flags.NoExternalNames:
		return errors.New("the flag --disable-svc-external-name forbids it")
	case err == nil && !model.IsAllowedUpstreamAddr(addr):
		return errors.New("only the node itself may reach " + p.Host)
	case slices.Contains(g.snippets.upstreams, p.Host):
		return errors.New("it names an upstream of the key http-snippet")
	case len(g.FailClosed.All)+len(g.FailClosed.ModSecurity) > 0, len(g.BlockedCIDRs) > 0 && len(g.FailClosed.Lists) > 0:
		return errors.New("the class asks for a protection that minato cannot give")
	case p.Upstream.Protocol.UsesTLS() && c.r.annotations[AnnotationPrefix+"proxy-ssl-secret"] != "":
		return errors.New("it cannot use the annotation proxy-ssl-secret")
	case p.Path != "" && at == inIf:
		return errors.New("it cannot have a path within a condition")
	case len(c.passes) == maxPasses:
		return fmt.Errorf("there are more than %d", maxPasses)
	}
	return nil
}

// passHeader keeps a header for the servers of proxy_pass. One whose value is not known is removed, because they may
// trust it.
func (c *compiler) passHeader(s *model.Snippet, d nginxconf.Directive, name string) {
	if d.Name != "proxy_set_header" {
		return
	}
	value, err := c.r.parse(d.Args[1])
	if err != nil && s.ProxyPass != nil {
		c.lacking = append(c.lacking, "proxy_set_header ("+err.Error()+")")
	}
	s.ProxyPassHeaders = append(s.ProxyPassHeaders, model.Header{Name: name, Value: value})
}
