package model

import (
	"cmp"
	"crypto"
	"fmt"
	"iter"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"time"
)

// Ingress is one Ingress with the certificates that it refers to. It is immutable once it is in a Snapshot.
type Ingress struct {
	Name    IngressName
	UID     string    // of the API object, for Events about it
	Created time.Time // if two Ingresses claim the same host and path, the older one gets it
	Class   string    // from the annotation or the field; empty if neither is set
	// SpecClassName is spec.ingressClassName, if the annotation names another class. For ingress-nginx, the field counts.
	SpecClassName string
	// DedicatedClass is its class if that has an address of its own; empty at the address that classes share.
	DedicatedClass  string
	TakenOverConfig *ProxyConfig // nil unless it is Adopted
	Parameters      *ProxyConfig // of one of minato's own classes; nil if that has none

	DefaultBackend *IngressBackend // for requests to its hosts that match no path; without Rules, for all other hosts
	Rules          []IngressRule
	TLS            []IngressTLS
	Addrs          []netip.Addr // status.loadBalancer.ingress
	Hostnames      []string     // the host names in it
	Findings       Findings     // parts that package source could not use, worded for the user
	// Raw is kept because annotations mean something else in a class that is taken over. It is nil in a fallback.
	Raw *RawIngress
	// IgnoredAnnotations has the annotations of ingress-nginx if the class has another controller. Only package inventory
	// sets it.
	IgnoredAnnotations []string

	policy     *RoutePolicy           // nil: the default
	protection *UnsupportedProtection // nil: none
	Canary     *Canary                // it asks for a share of another Ingress's requests, and has no routes of its own
	Server     ServerSettings
	Overrides  IngressOverrides
	// UseRegex says that its paths are regular expressions. ingress-nginx then reads all paths of its hosts as such.
	UseRegex bool
	// Passthrough says that TLS connections for its hosts go to the backend as they are.
	Passthrough bool
	// HasNginxOrgAnnotations says that it has annotations of nginx.org, whose class is often named nginx too. Only package
	// inventory sets it.
	HasNginxOrgAnnotations bool
	// Final says that Written must not be read again. Only package inventory sets it.
	Final bool

	Served           bool // the class is minato's; other classes belong to other controllers
	AllowTargetPorts bool // a backend may name the targetPort of its Service, as in ingress-nginx
	// TakenOver says that its class was ingress-nginx's. Its users rely on the redirect from "/path" to "/path/", and on
	// the header Strict-Transport-Security.
	TakenOver bool
	// FromOtherController says that the class belonged to another program, so its paths are not read as in ingress-nginx.
	FromOtherController bool
	// SharesHosts says that it may also use hosts that belong to other namespaces.
	SharesHosts bool
	// NoExternalNames says that its backends may not have the type ExternalName.
	NoExternalNames bool
}

// Policy returns the policy for all paths. It is read-only, because copies of the Ingress share it, and all Ingresses
// share the default.
func (i *Ingress) Policy() *RoutePolicy { return cmp.Or(i.policy, DefaultRoutePolicy) }

// SetPolicy replaces the policy.
func (i *Ingress) SetPolicy(p RoutePolicy) {
	i.policy = &p
	if reflect.ValueOf(p).IsZero() {
		i.policy = nil
	}
}

// EditPolicy gives the Ingress its own shallow copy of its policy, and returns that for changes.
func (i *Ingress) EditPolicy() *RoutePolicy {
	i.policy = new(*i.Policy())
	return i.policy
}

// Protection returns the requested protection that minato cannot provide. Copies of the Ingress share its slices.
func (i *Ingress) Protection() UnsupportedProtection {
	return *cmp.Or(i.protection, &UnsupportedProtection{})
}

// SetProtection replaces the protection.
func (i *Ingress) SetProtection(p UnsupportedProtection) {
	i.protection = nil
	if !reflect.ValueOf(p).IsZero() {
		i.protection = new(p)
	}
}

// EditProtection gives the Ingress its own copy of its protection, and returns that for changes.
func (i *Ingress) EditProtection() *UnsupportedProtection {
	p := i.Protection()
	p.Annotations, p.ConfigMapReasons = slices.Clone(p.Annotations), slices.Clone(p.ConfigMapReasons)
	i.protection = &p
	return i.protection
}

// FailClosed adds an annotation, with the reason, to the protection that minato cannot provide.
func (i *Ingress) FailClosed(annotation string) {
	p := i.EditProtection()
	p.Annotations = append(p.Annotations, annotation)
}

// RawIngress has the parts of an Ingress that package source reads again when it knows the class.
type RawIngress struct {
	Annotations map[string]string
	Rules       []IngressRule // without aliases
	TLS         []IngressTLS  // the same
	Findings    Findings      // about the spec
}

// IngressClass is a class of any controller.
type IngressClass struct {
	Controller string // spec.controller
	Default    bool   // it is for Ingresses without a class
}

// ServerSettings are annotations that also count for the other Ingresses of the same hosts.
type ServerSettings struct {
	ClientCertificates bool     // clients must show one
	VerifiesBackends   bool     // the certificates of backends must be valid
	Snippet            *Snippet // nil: none
}

// AliasedHost returns the host for which the aliases of the Ingress are other names. ingress-nginx gives them to all
// its hosts, and nginx then keeps them for the first server.
func (i *Ingress) AliasedHost() (host string) {
	found := false
	for _, r := range i.Rules {
		if !r.Alias && (!found || CompareServerNames(r.Host, host) < 0) {
			host = r.Host
			found = true
		}
	}
	return host
}

// CompareServerNames orders hosts as the configuration of ingress-nginx does.
func CompareServerNames(a, b string) int { return strings.Compare(cmp.Or(a, "_"), cmp.Or(b, "_")) }

// UnsupportedProtection lists the annotations by which an Ingress asks to keep some requests out, and which minato
// cannot follow. Such an Ingress must receive no requests at all, since they would arrive unprotected.
type UnsupportedProtection struct {
	Annotations []string // the annotations that ask for it, with the reason if it is a value; empty if there are none
	CoversHosts bool     // it covers all paths of the Ingress's hosts, not only the Ingress's own paths
	// ConfigMapReasons has reasons that concern the ConfigMap of a controller whose class was taken over, each with
	// advice.
	ConfigMapReasons []string
	From             *IngressName // whose annotations these are, if they close the paths of another Ingress
}

// IsRequested reports whether any protection is asked for.
func (p UnsupportedProtection) IsRequested() bool {
	return len(p.Annotations)+len(p.ConfigMapReasons) > 0
}

// TakesPrecedence reports whether i takes precedence over o when both claim the same host and path. Creation times have
// a resolution of one second, so Ingresses from one file often have the same time. Among these, an Ingress that asks
// for protection comes first, then the name decides.
func (i *Ingress) TakesPrecedence(o *Ingress) bool {
	return cmp.Or(i.Created.Compare(o.Created), CompareBool(o.RestrictsAccess(), i.RestrictsAccess()),
		i.Name.Compare(o.Name)) < 0
}

// RestrictsAccess reports whether the Ingress asks to keep some requests out, with or without success.
func (i *Ingress) RestrictsAccess() bool {
	return i.Protection().IsRequested() || i.Policy().RestrictsAccess() || i.Policy().TLS.HasClientAuth() ||
		i.Policy().Snippet.MayReject() || (i.Policy().StaticResponse != nil && i.Policy().StaticResponse.Status >= 400)
}

// HTTPSRedirect says when a request over plain HTTP is redirected to HTTPS.
type HTTPSRedirect uint8

// The redirects, with their settings in ingress-nginx: the default, ssl-redirect "false", force-ssl-redirect "true".
const (
	RedirectTLSHosts HTTPSRedirect = iota // hosts for which some Ingress configures TLS
	RedirectNever
	RedirectAlways
)

func (r HTTPSRedirect) String() string { return [...]string{"tls-hosts", "never", "always"}[r] }

// IngressRule holds the paths of one host. The host is a name, a wildcard such as "*.example.com", or empty for every
// host.
type IngressRule struct {
	Host       string // lower case
	Paths      []IngressPath
	Alias      bool   // another name for the AliasedHost, unless an Ingress names the host itself
	RedirectTo string // requests are redirected to this host; only with Alias
}

// PathType says how a path is matched.
type PathType uint8

// The path types. ImplementationSpecific is PathStringPrefix; package route/ingress decides how a class reads it.
const (
	PathPrefix       PathType = iota // element by element
	PathStringPrefix                 // any beginning: "/foo" also matches "/foobar"
	PathExact
	PathRegex // never that of an Ingress: all paths of a host are regular expressions, or none is
)

func (t PathType) String() string { return [...]string{"prefix", "start", "exact", "regex"}[t] }

// IngressPath is one path and the backend behind it.
type IngressPath struct {
	Path    string // as written; "/" if the Ingress gives none
	Type    PathType
	Backend IngressBackend
}

// IngressBackend is a port of a Service in the Ingress's namespace. It is the zero value if the backend is not a
// Service.
type IngressBackend struct {
	Service  string
	Port     uint16 // 0: the port is given by name, or else it is the first one
	PortName string
}

func (b IngressBackend) String() string {
	switch {
	case b.Service == "":
		return "nothing"
	case b.PortName != "":
		return b.Service + ":" + b.PortName
	case b.Port == 0:
		return b.Service
	}
	return fmt.Sprintf("%s:%d", b.Service, b.Port)
}

// IngressTLS assigns a certificate to hosts.
type IngressTLS struct {
	Hosts       []string // lower case; empty: the hosts of the rules
	Secret      string   // in the Ingress's namespace; empty: the default certificate
	Certificate *Certificate
	// LookupByName says that no Secret of type kubernetes.io/tls has this name, so that one of another type is looked for.
	LookupByName bool
}

// IngressPolicy has the rules of the administrator for all Ingresses. Each field has a flag of the same name.
type IngressPolicy struct {
	// TakeOverClass lists classes, with commas between them, whose Ingresses minato serves although they belong to
	// another controller, or no longer exist. It is for clusters that had ingress-nginx.
	TakeOverClass string `json:"takeOverClass,omitempty"`
	// TakeOverConfigMap lists the ConfigMaps of these controllers, see ClassConfigMap. Without it, minato looks for them.
	TakeOverConfigMap string `json:"takeOverConfigMap,omitempty"`
	// TakeOverFlags has the flags of these controllers, and TakeOverDefaults values for keys that their ConfigMaps lack.
	// Both have a line for each setting: see ClassFlags and ClassDefaults.
	TakeOverFlags    string `json:"takeOverFlags,omitempty"`
	TakeOverDefaults string `json:"takeOverDefaults,omitempty"`
	// ShareHosts lets Ingresses of several namespaces use the same host. Without it, a host belongs to one namespace.
	ShareHosts bool `json:"shareHosts,omitempty"`
	// NoExternalNames is --disable-svc-external-name: in no class can a backend have the type ExternalName.
	NoExternalNames bool `json:"noExternalNames,omitempty"`
	// SSLPassthrough lets Ingresses leave TLS to their backends. Without it, their annotation has no effect.
	SSLPassthrough bool `json:"sslPassthrough,omitempty"`
	// DefaultCertificate is a Secret with the certificate for hosts that have no other; zero: there is none.
	DefaultCertificate ObjectName `json:"defaultCertificate,omitzero"`
}

// Certificate is a certificate chain with its key, read from a Secret. As long as the Secret is unchanged, the pointer
// stays the same.
type Certificate struct {
	Chain    [][]byte // DER, the leaf first
	Key      PrivateKey
	Names    []string // names that the leaf is valid for, including wildcards
	NotAfter time.Time
}

// Covers reports whether the certificate is valid for a host, which may be a wildcard.
func (c *Certificate) Covers(host string) bool {
	return slices.ContainsFunc(c.Names, func(n string) bool {
		n = strings.ToLower(n)
		if suffix, ok := strings.CutPrefix(n, "*"); ok {
			_, rest, _ := strings.Cut(host, ".")
			return n == host || (!strings.HasPrefix(host, "*") && suffix == "."+rest)
		}
		return n == host
	})
}

// PrivateKey wraps a key so that printing and comparison by reflection cannot reach it. The zero value holds no key.
type PrivateKey struct{ reveal func() crypto.PrivateKey }

// HidePrivateKey wraps a key.
func HidePrivateKey(k crypto.PrivateKey) PrivateKey {
	return PrivateKey{func() crypto.PrivateKey { return k }}
}

// Reveal returns the key for signing, nil if there is none.
func (k PrivateKey) Reveal() crypto.PrivateKey {
	if k.reveal == nil {
		return nil
	}
	return k.reveal()
}

// Ingress finds an Ingress by name; nil if there is none.
func (s *Snapshot) Ingress(n IngressName) *Ingress {
	i, _ := s.ingresses.Get(n)
	return i
}

// Ingresses iterates over the Ingresses of all classes, in the order of their names.
func (s *Snapshot) Ingresses() iter.Seq[*Ingress] { return s.ingresses.Values() }

// SameIngresses reports whether two snapshots share their Ingresses, the settings of their classes and the default
// certificate. It compares pointers.
func (s *Snapshot) SameIngresses(other *Snapshot) bool {
	return s.ingresses.root == other.ingresses.root && s.DefaultCertificate == other.DefaultCertificate &&
		slices.Equal(s.TakenOverConfigs, other.TakenOverConfigs) && slices.Equal(s.ClassParameters, other.ClassParameters)
}

// SetIngress adds i, or replaces the Ingress of the same name. The caller must not change i afterwards.
func (e *Editor) SetIngress(i *Ingress) { e.snapshot.ingresses = e.snapshot.ingresses.Set(i.Name, i) }

// DeleteIngress removes an Ingress.
func (e *Editor) DeleteIngress(n IngressName) { e.snapshot.ingresses = e.snapshot.ingresses.Delete(n) }

// SetIngressesSynced records that Ingresses, classes and certificates have been read at least once.
func (e *Editor) SetIngressesSynced() { e.snapshot.IngressesSynced = true }

// SetDefaultCertificate sets the certificate for hosts that have no other. It is nil if there is none. problem is the
// reason, or empty if the administrator wants none.
func (e *Editor) SetDefaultCertificate(c *Certificate, problem string) {
	e.snapshot.DefaultCertificate = c
	e.snapshot.DefaultCertificateProblem = problem
}

// IngressChange is an Ingress before and after a change; nil where it did not exist.
type IngressChange struct {
	Name     IngressName
	Old, New *Ingress
}

func (i *Ingress) writeText(b *strings.Builder) {
	fmt.Fprintf(b, "ingress %s class=%q served=%t", i.Name, i.Class, i.Served)
	if i.Policy().HTTPSRedirect != RedirectTLSHosts {
		fmt.Fprintf(b, " redirect=%s", i.Policy().HTTPSRedirect)
	}

	for _, a := range i.Policy().Attributes() {
		b.WriteString(" " + a)
	}

	if u := i.Policy().Upstream; u != (Upstream{}) {
		b.WriteString(" " + u.String())
	}
	if len(i.Addrs) > 0 {
		fmt.Fprintf(b, " addrs=%v", i.Addrs)
	}
	if i.Canary != nil {
		fmt.Fprintf(b, " canary=%q", i.Canary)
	}
	if i.UseRegex {
		b.WriteString(" regex")
	}

	if i.SharesHosts {
		b.WriteString(" shares-hosts")
	}
	if i.Passthrough {
		b.WriteString(" passthrough")
	}

	b.WriteString(i.Parameters.ParameterSummary() + "\n")
	if i.Protection().IsRequested() {
		reasons := slices.Concat(i.Protection().Annotations, i.Protection().ConfigMapReasons)
		fmt.Fprintf(b, "  protection %s hosts=%t\n", strings.Join(reasons, " "), i.Protection().CoversHosts)
	}
	if i.DefaultBackend != nil {
		fmt.Fprintf(b, "  default %s\n", i.DefaultBackend)
	}

	for _, r := range i.Rules {
		fmt.Fprintf(b, "  host %q", r.Host)
		if r.Alias {
			b.WriteString(" alias")
		}
		if r.RedirectTo != "" {
			b.WriteString(" to " + r.RedirectTo)
		}
		b.WriteByte('\n')
		for _, p := range r.Paths {
			fmt.Fprintf(b, "    %s %s -> %s\n", p.Type, p.Path, p.Backend)
		}
	}

	for _, t := range i.TLS {
		fmt.Fprintf(b, "  tls %v secret=%s", t.Hosts, t.Secret)
		if c := t.Certificate; c != nil {
			fmt.Fprintf(b, " names=%v until=%s", c.Names, c.NotAfter.Format(time.DateOnly))
		}
		b.WriteByte('\n')
	}

	for _, w := range i.Findings {
		fmt.Fprintf(b, "  warning %s\n", w)
	}
}
