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
	// proxyPassPattern matches the scheme, host, port and path of a proxy_pass URL. The hostname must contain a dot,
	// because nginx would treat a name without a dot as the name of an upstream block.
	proxyPassPattern = regexp.MustCompile(
		`^(?i:http(s?))://([\w-]+(?:\.[\w-]+)+\.?|\[[0-9a-fA-F:.]+\])(?::(\d+))?(/[\w./~@:+,=-]*)?$`)
	serviceHostPattern = regexp.MustCompile(`^([^.]+)\.([^.]+)\.svc(\.cluster\.local)?\.?$`)
	serverNamePattern  = regexp.MustCompile(`^[\w.-]+$`)
)

// maxProxyPasses limits the proxy_pass directives in a snippet. Each directive needs a connection pool for every path
// of the host.
const maxProxyPasses = 100

// compileProxyPass compiles the proxy_pass directive of a block, together with the directives that only configure it.
// It returns the remaining directives.
func (c *compiler) compileProxyPass(block *model.Snippet, directives []nginxconf.Directive,
	ctx blockContext) ([]nginxconf.Directive, error) {
	i := slices.IndexFunc(directives, func(d nginxconf.Directive) bool { return d.Name == "proxy_pass" && !d.HasBlock })
	// proxy_pass is supported only in a class taken over from ingress-nginx, and only inside a location or a location's
	// "if" block that the snippet declares. Anywhere else, leave the directive for compileDirective to reject.
	if i < 0 || c.reader.takenOverClass == nil || (ctx != contextSnippetLocation && ctx != contextLocationIf) {
		return directives, nil
	}

	pass, err := parseProxyPass(directives[i].Args)
	if err != nil {
		return nil, err
	}
	if err := c.reader.checkSnippetsAllowed(); err != nil {
		return nil, err
	}
	if err := c.checkProxyPass(pass, ctx); err != nil {
		return nil, err
	}

	remaining := c.applyProxyPassOptions(pass, slices.Concat(directives[:i], directives[i+1:]))
	pass.BlockedCIDRs = c.reader.takenOverClass.BlockedCIDRs

	block.ProxyPass = pass
	c.proxyPasses = append(c.proxyPasses, pass)
	return remaining, nil
}

// applyProxyPassOptions applies the directives for timeouts, body size, SNI and redirects to pass. It removes them from
// directives, and returns the rest.
func (c *compiler) applyProxyPassOptions(pass *model.ProxyPass,
	directives []nginxconf.Directive) []nginxconf.Directive {
	var options compiler // collects the timeouts and the body size of this block alone
	serverName := strings.Trim(pass.Host, ".")
	var sendSNI bool
	remaining := slices.DeleteFunc(directives, func(d nginxconf.Directive) (applied bool) {
		value := strings.Join(d.Args, " ")
		switch d.Name {
		case "proxy_connect_timeout", "proxy_read_timeout", "proxy_send_timeout", "client_max_body_size":
			err := options.compileAnnotationEquivalent(d.Name, value)
			return err == nil
		case "proxy_ssl_server_name":
			sendSNI = value == "on"
			return true
		case "proxy_ssl_name":
			if serverNamePattern.MatchString(value) {
				serverName = value
			}
			// Only a literal name and "$proxy_host", which is the default, are supported.
			return serverName == value || value == "$proxy_host"
		case "proxy_redirect":
			pass.NoRedirect = pass.NoRedirect || value == "off"
			return value == "off" || value == "default"
		}
		return false
	})

	// A block in a configuration-snippet inherits the timeouts of the Ingress.
	var inherited model.Upstream
	if c.snippetName == "configuration-snippet" {
		inherited = c.reader.Policy.Upstream
	}

	upstream := &pass.Upstream
	upstream.ConnectTimeout = cmp.Or(options.connectTimeout, inherited.ConnectTimeout)
	upstream.ReadTimeout = cmp.Or(options.readTimeout, inherited.ReadTimeout)
	upstream.SendTimeout = cmp.Or(options.sendTimeout, inherited.SendTimeout)
	if sendSNI && upstream.Protocol.UsesTLS() {
		upstream.ServerName = serverName
	}
	pass.MaxBody = options.maxBodyBytes
	return remaining
}

// parseProxyPass parses the URL of a proxy_pass directive. Variables are not supported.
func parseProxyPass(args []string) (*model.ProxyPass, error) {
	match := proxyPassPattern.FindStringSubmatch(strings.Join(args, " "))
	if match == nil {
		return nil, errors.New("it needs an address such as http://NAME.NAMESPACE.svc:PORT/PATH, without variables")
	}
	isHTTPS := match[1] != ""
	host, portText, path := match[2], match[3], match[4]

	pass := &model.ProxyPass{
		Host:      strings.ToLower(strings.Trim(host, "[]")),
		Port:      80,
		Authority: host,
		Path:      path,
		Raw:       fmt.Sprintf("proxy_pass %.200s", match[0]),
	}
	if isHTTPS {
		pass.Port = 443
		pass.Upstream.Protocol = model.HTTPS
	}

	if portText != "" {
		port, err := strconv.ParseUint(portText, 10, 16)
		if err != nil || port == 0 {
			return nil, errInvalidArguments
		}
		// The Host header names the port only if it is not the scheme's default.
		if uint16(port) != pass.Port {
			pass.Port = uint16(port)
			pass.Authority = host + ":" + portText
		}
	}

	if service := serviceHostPattern.FindStringSubmatch(pass.Host); service != nil {
		pass.Service = model.ServiceName{Namespace: service[2], Name: service[1]}
	}
	return pass, nil
}

// checkProxyPass returns an error if requests must not be sent to the target of a proxy_pass. For a hostname, the proxy
// also checks the IP addresses when it resolves the name.
func (c *compiler) checkProxyPass(pass *model.ProxyPass, ctx blockContext) error {
	class := c.reader.takenOverClass
	addr, err := netip.ParseAddr(strings.TrimSuffix(pass.Host, "."))
	isIP := err == nil
	// block-cidrs needs the client's IP, which is unknown if the list of trusted proxies is invalid (FailClosed.Lists).
	classFailsClosed := len(class.FailClosed.All)+len(class.FailClosed.ModSecurity) > 0 ||
		(len(class.BlockedCIDRs) > 0 && len(class.FailClosed.Lists) > 0)

	switch {
	case class.Flags.NoExternalNames:
		return errors.New("the flag --disable-svc-external-name forbids it")
	case isIP && !model.IsAllowedUpstreamAddr(addr):
		return errors.New("only the node itself may reach " + pass.Host)
	case slices.Contains(class.snippets.upstreamNames, pass.Host):
		return errors.New("it names an upstream of the key http-snippet")
	case classFailsClosed:
		return errors.New("the class asks for a protection that minato cannot give")
	case pass.Upstream.Protocol.UsesTLS() && c.reader.annotations[AnnotationPrefix+"proxy-ssl-secret"] != "":
		return errors.New("it cannot use the annotation proxy-ssl-secret")
	case pass.Path != "" && ctx == contextLocationIf:
		return errors.New("it cannot have a path within a condition")
	case len(c.proxyPasses) == maxProxyPasses:
		return fmt.Errorf("there are more than %d", maxProxyPasses)
	}
	return nil
}

// addProxyPassHeader records a proxy_set_header directive for the proxy_pass targets of a block. If the value cannot be
// parsed, the header is removed from requests, because the target may trust it.
func (c *compiler) addProxyPassHeader(block *model.Snippet, d nginxconf.Directive, name string) {
	if d.Name != "proxy_set_header" {
		return
	}

	value, err := c.reader.parseTemplate(d.Args[1])
	if err != nil && block.ProxyPass != nil {
		c.unsupportedDirectives = append(c.unsupportedDirectives, "proxy_set_header ("+err.Error()+")")
	}
	block.ProxyPassHeaders = append(block.ProxyPassHeaders, model.Header{Name: name, Value: value})
}
