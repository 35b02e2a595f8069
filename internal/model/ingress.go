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
	UID     string    // needed to record Events on the API object
	Created time.Time // if two Ingresses claim the same host and path, the older one wins
	Class   string    // from the class annotation or spec.ingressClassName; empty if neither is set
	// SpecClassName is spec.ingressClassName if that differs from the class annotation. ingress-nginx then prefers it to
	// the annotation.
	SpecClassName string
	// DedicatedClass is the name of the Ingress's class if that class has its own Service and IP. It is empty if the
	// Ingress is served at the proxy's main address.
	DedicatedClass  string
	TakenOverConfig *ProxyConfig // the class's ingress-nginx settings; nil unless TakenOver is set
	Parameters      *ProxyConfig // from the IngressClass's spec.parameters; may be nil

	// DefaultBackend gets the requests for the Ingress's hosts that match no path. In an Ingress without rules, it gets
	// the requests for all unknown hosts.
	DefaultBackend *IngressBackend
	Rules          []IngressRule
	TLS            []IngressTLS
	Addrs          []netip.Addr  // the IPs in status.loadBalancer.ingress
	Hostnames      []string      // the hostnames in status.loadBalancer.ingress
	yieldedHosts   *yieldedHosts // nil if there are none
	Findings       Findings      // warnings for the user about invalid or ignored fields
	// Unparsed keeps the unparsed annotations, because their meaning depends on the class's ingress-nginx settings. It is
	// nil in the fail-closed version of an Ingress.
	Unparsed *RawIngress
	// IgnoredAnnotations lists ingress-nginx annotations that have no effect, because a different controller serves the
	// Ingress. Only package inventory sets it.
	IgnoredAnnotations []string
	// Successor is a newer version of the Ingress, which takes effect once its Secrets and ConfigMaps have been read.
	Successor *Ingress

	policy         *RoutePolicy           // nil means DefaultRoutePolicy
	protection     *UnsupportedProtection // nil if there is none
	Canary         *Canary                // nil unless the Ingress is a canary for another Ingress
	ServerSettings ServerSettings
	Overrides      IngressOverrides
	// UseRegex is true if the paths are regular expressions. ingress-nginx then treats all paths of the same hosts as
	// regular expressions.
	UseRegex bool
	// Passthrough is true if TLS connections for the hosts are passed to the backend without terminating them.
	Passthrough bool
	// HasNginxOrgAnnotations is true if the Ingress has annotations of the nginx.org controller, whose class is often also
	// named nginx. Only package inventory sets it.
	HasNginxOrgAnnotations bool
	// SkipReparse stops package source from parsing the annotations again, which would undo edits by package inventory.
	SkipReparse bool

	Served           bool // minato serves the class; other classes belong to other controllers
	AllowTargetPorts bool // a backend may name the targetPort of its Service, as in ingress-nginx
	// TakenOver is true if minato serves the class in place of ingress-nginx. Like ingress-nginx, minato then redirects
	// "/path" to "/path/", and sends the Strict-Transport-Security header.
	TakenOver bool
	// FromOtherController is true if minato serves the class in place of a controller other than ingress-nginx. The path
	// matching rules of ingress-nginx then do not apply.
	FromOtherController bool
	// SharesHosts is true if the Ingress may also use hosts that belong to other namespaces.
	SharesHosts bool
	// ExceedsRegexQuota is true if the namespace has no room for the paths that expand as regular expressions.
	ExceedsRegexQuota bool
	// NoExternalNames is true if the backends must not be ExternalName Services.
	NoExternalNames bool
}

// Policy returns the route policy for all paths of the Ingress. The caller must not modify it, because other Ingresses
// may share it.
func (i *Ingress) Policy() *RoutePolicy { return cmp.Or(i.policy, DefaultRoutePolicy) }

// RequiresRegex reports whether use-regex or rewrite-target turns one of the paths into a regular expression.
func (i *Ingress) RequiresRegex(path string) bool { return i.UseRegex || i.Policy().RewritesPath(path) }

// SetPolicy replaces the route policy. A zero policy is not stored, so that the shared default is used.
func (i *Ingress) SetPolicy(p RoutePolicy) {
	i.policy = &p
	if reflect.ValueOf(p).IsZero() {
		i.policy = nil
	}
}

// EditPolicy replaces the route policy with a shallow copy, and returns the copy for modification.
func (i *Ingress) EditPolicy() *RoutePolicy {
	i.policy = new(*i.Policy())
	return i.policy
}

// Protection returns the access restrictions that the Ingress requests but minato cannot enforce. Copies of the Ingress
// share the slices in the result.
func (i *Ingress) Protection() UnsupportedProtection {
	return *cmp.Or(i.protection, &UnsupportedProtection{})
}

// SetProtection replaces the access restrictions that minato cannot enforce.
func (i *Ingress) SetProtection(p UnsupportedProtection) {
	i.protection = nil
	if !reflect.ValueOf(p).IsZero() {
		i.protection = new(p)
	}
}

// EditProtection returns the Ingress's UnsupportedProtection for modification. It copies the value first, because
// copies of the Ingress may share it.
func (i *Ingress) EditProtection() *UnsupportedProtection {
	p := i.Protection()
	p.Annotations = slices.Clone(p.Annotations)
	p.ConfigMapReasons = slices.Clone(p.ConfigMapReasons)
	i.protection = &p
	return i.protection
}

// FailClosed blocks all requests to the Ingress, because minato cannot enforce the access restriction in the given
// annotation. annotation may also include the reason.
func (i *Ingress) FailClosed(annotation string) {
	p := i.EditProtection()
	p.Annotations = append(p.Annotations, annotation)
}

// RawIngress holds an Ingress as it was before its annotations were applied, so that they can be applied again once the
// settings of its class are known.
type RawIngress struct {
	Annotations map[string]string
	Rules       []IngressRule // without the hosts that the server-alias annotation adds
	TLS         []IngressTLS  // without the hosts that the server-alias annotation adds
	Findings    Findings      // warnings about the spec, but not about annotations
}

// IngressClass is an IngressClass of any controller.
type IngressClass struct {
	Controller string // spec.controller
	Default    bool   // Ingresses without a class belong to this one
}

const (
	// IngressController is spec.controller of minato's IngressClasses.
	IngressController = "minato.io/ingress"
	// DefaultIngressClass is the name of minato's IngressClass, unless the administrator chooses another one.
	DefaultIngressClass = "minato"
)

// IsMinatoClass reports whether minato is the controller of a class. It accepts minato's default class name even
// without an IngressClass, because manifests rarely include one.
func IsMinatoClass(classes map[string]IngressClass, name string) bool {
	controller := classes[name].Controller
	return controller == IngressController || (controller == "" && name == DefaultIngressClass)
}

// ServerSettings holds the annotations of an Ingress that also affect other Ingresses with the same hosts.
type ServerSettings struct {
	RequiresClientCertificate bool     // clients must present a certificate
	VerifiesBackends          bool     // the certificates of backends are verified
	Snippet                   *Snippet // may be nil
}

// AliasedHost returns the host for which the names in the server-alias annotation are aliases. If the Ingress has
// several hosts, nginx uses the first one in the order of CompareServerNames.
func (i *Ingress) AliasedHost() (host string) {
	found := false
	for _, rule := range i.Rules {
		if rule.IsAlias {
			continue
		}
		if !found || CompareServerNames(rule.Host, host) < 0 {
			host = rule.Host
			found = true
		}
	}
	return host
}

// CompareServerNames orders hosts as ingress-nginx orders the server blocks in its configuration.
func CompareServerNames(a, b string) int { return strings.Compare(cmp.Or(a, "_"), cmp.Or(b, "_")) }

// UnsupportedProtection lists the access restrictions that an Ingress requests but minato cannot enforce. Such an
// Ingress fails closed: it must receive no requests at all, because they would reach the backend unprotected.
type UnsupportedProtection struct {
	Annotations      []string // the unsupported annotations; an entry may include a reason
	CoversWholeHosts bool     // the restriction applies to all paths of the hosts, not only to this Ingress's paths
	// ConfigMapReasons describes the unsupported settings in the ConfigMap of ingress-nginx, and how to fix each.
	ConfigMapReasons []string
	SourceIngress    *IngressName // set if the annotations are on another Ingress with the same host
}

// IsRequested reports whether there is any restriction that minato cannot enforce.
func (p UnsupportedProtection) IsRequested() bool {
	return len(p.Annotations)+len(p.ConfigMapReasons) > 0
}

// TakesPrecedence reports whether i wins over other when both claim the same host and path. The older Ingress wins.
// Creation times have a resolution of one second, so Ingresses from one file often tie. In a tie, an Ingress that
// restricts access wins, and then the name decides.
func (i *Ingress) TakesPrecedence(other *Ingress) bool {
	order := cmp.Or(
		i.Created.Compare(other.Created),
		CompareBool(other.RestrictsAccess(), i.RestrictsAccess()),
		i.Name.Compare(other.Name),
	)
	return order < 0
}

// RestrictsAccess reports whether the Ingress is configured to reject some requests, whether or not minato can enforce
// that.
func (i *Ingress) RestrictsAccess() bool {
	policy := i.Policy()
	returnsError := policy.StaticResponse != nil && policy.StaticResponse.Status >= 400
	return i.Protection().IsRequested() ||
		policy.RestrictsAccess() ||
		policy.TLS.HasClientAuth() ||
		policy.Snippet.MayReject() ||
		returnsError
}

// HTTPSRedirect says when a request over plain HTTP is redirected to HTTPS.
type HTTPSRedirect uint8

// The redirect modes, and the ingress-nginx annotations that select them.
const (
	RedirectTLSHosts HTTPSRedirect = iota // the default: redirect hosts for which some Ingress configures TLS
	RedirectNever                         // ssl-redirect: "false"
	RedirectAlways                        // force-ssl-redirect: "true"
)

func (r HTTPSRedirect) String() string { return [...]string{"tls-hosts", "never", "always"}[r] }

// IngressRule holds the paths of one host. The host is a name, a wildcard such as "*.example.com", or empty for every
// host.
type IngressRule struct {
	Host       string // lower case
	Paths      []IngressPath
	IsAlias    bool   // Host is an alias of Ingress.AliasedHost; explicit rules for Host win
	RedirectTo string // aliases only: redirect requests to this host
}

// PathType says how a path is matched.
type PathType uint8

// The path types. The API's ImplementationSpecific is stored as PathStringPrefix; its exact meaning depends on the
// class, and is decided in package route/ingress.
const (
	PathPrefix       PathType = iota // matches whole path segments
	PathStringPrefix                 // matches any string prefix: "/foo" also matches "/foobar"
	PathExact
	PathRegex // not used in IngressPath, where Ingress.UseRegex decides for the whole host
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
	Port     uint16 // if 0, PortName selects the port; if both are unset, the first port is used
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
	Hosts       []string // lower case; empty means the hosts of the rules
	Secret      string   // in the Ingress's namespace; empty selects the default certificate
	Certificate *Certificate
	// NeedsSecretLookup is true if Secret is not among the Secrets of type kubernetes.io/tls. It may have another type, so
	// it must be fetched separately.
	NeedsSecretLookup bool
}

// IngressPolicy holds the administrator's settings for all Ingresses. Each field has a flag of the same name.
type IngressPolicy struct {
	// TakeOverClass is a comma-separated list of classes that minato serves although they belong to another controller or
	// no longer exist. It is meant for clusters that migrate from ingress-nginx.
	TakeOverClass string `json:"takeOverClass,omitempty"`
	// TakeOverConfigMap lists the ConfigMaps of the ingress-nginx controllers that minato replaces, as
	// [CLASS=]NAMESPACE/NAME. If it is empty, minato searches for them.
	TakeOverConfigMap string `json:"takeOverConfigMap,omitempty"`
	// TakeOverFlags holds the command-line flags of the ingress-nginx controllers that minato replaces. TakeOverDefaults
	// holds default values for the keys in their ConfigMaps. Both have one setting per line.
	TakeOverFlags    string `json:"takeOverFlags,omitempty"`
	TakeOverDefaults string `json:"takeOverDefaults,omitempty"`
	// ShareHosts lets Ingresses of several namespaces use the same host. Without it, a host belongs to one namespace.
	ShareHosts bool `json:"shareHosts,omitempty"`
	// NoExternalNames forbids ExternalName Services as backends in all classes (--disable-svc-external-name).
	NoExternalNames bool `json:"noExternalNames,omitempty"`
	// SSLPassthrough allows Ingresses to pass TLS through to their backends. Without it, the ssl-passthrough annotation
	// has no effect.
	SSLPassthrough bool `json:"sslPassthrough,omitempty"`
	// DefaultCertificate names the Secret to use for hosts without a certificate of their own. It may be zero.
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

// Covers reports whether the certificate is valid for host, which may be a wildcard.
func (c *Certificate) Covers(host string) bool {
	return slices.ContainsFunc(c.Names, func(name string) bool {
		name = strings.ToLower(name)
		if name == host {
			return true
		}

		// A wildcard name covers exactly one label: *.example.com matches a.example.com, but not a.b.example.com.
		suffix, isWildcard := strings.CutPrefix(name, "*")
		if !isWildcard || strings.HasPrefix(host, "*") {
			return false
		}
		_, parentDomain, _ := strings.Cut(host, ".")
		return suffix == "."+parentDomain
	})
}

// PrivateKey wraps a key in a closure, so that fmt and test diffs cannot print it. The zero value holds no key.
type PrivateKey struct{ reveal func() crypto.PrivateKey }

// HidePrivateKey wraps key in a PrivateKey.
func HidePrivateKey(key crypto.PrivateKey) PrivateKey {
	return PrivateKey{reveal: func() crypto.PrivateKey { return key }}
}

// Reveal returns the wrapped key for signing, or nil if there is none.
func (k PrivateKey) Reveal() crypto.PrivateKey {
	if k.reveal == nil {
		return nil
	}
	return k.reveal()
}

// Ingress returns the named Ingress, or nil if it does not exist.
func (s *Snapshot) Ingress(n IngressName) *Ingress {
	i, _ := s.ingresses.Get(n)
	return i
}

// Ingresses iterates over the Ingresses of all classes, in the order of their names.
func (s *Snapshot) Ingresses() iter.Seq[*Ingress] { return s.ingresses.Values() }

// SameIngresses reports whether two snapshots have the same Ingresses, class settings and default certificate. It
// compares pointers only.
func (s *Snapshot) SameIngresses(other *Snapshot) bool {
	return s.ingresses.root == other.ingresses.root &&
		s.DefaultCertificate == other.DefaultCertificate &&
		slices.Equal(s.TakenOverConfigs, other.TakenOverConfigs) &&
		slices.Equal(s.ClassParameters, other.ClassParameters)
}

// SetIngress adds i, or replaces the Ingress of the same name. The caller must not change i afterwards.
func (e *Editor) SetIngress(i *Ingress) { e.snapshot.ingresses = e.snapshot.ingresses.Set(i.Name, i) }

// Ingress returns the named Ingress as it is after the edits so far, or nil.
func (e *Editor) Ingress(n IngressName) *Ingress { return e.snapshot.Ingress(n) }

// DeleteIngress removes an Ingress.
func (e *Editor) DeleteIngress(n IngressName) { e.snapshot.ingresses = e.snapshot.ingresses.Delete(n) }

// SetIngressesSynced records that Ingresses, classes and certificates have been read at least once.
func (e *Editor) SetIngressesSynced() { e.snapshot.IngressesSynced = true }

// SetDefaultCertificate sets the certificate for hosts without one of their own. If the configured certificate is
// unusable, c is nil and problem gives the reason.
func (e *Editor) SetDefaultCertificate(c *Certificate, problem string) {
	e.snapshot.DefaultCertificate = c
	e.snapshot.DefaultCertificateProblem = problem
}

// IngressChange holds an Ingress before and after a change. Old is nil if it was created, and New if it was deleted.
type IngressChange struct {
	Name     IngressName
	Old, New *Ingress
}

func (i *Ingress) writeText(b *strings.Builder) {
	i.writeHeadline(b)

	if protection := i.Protection(); protection.IsRequested() {
		reasons := slices.Concat(protection.Annotations, protection.ConfigMapReasons)
		fmt.Fprintf(b, "  protection %s hosts=%t\n", strings.Join(reasons, " "), protection.CoversWholeHosts)
	}
	if i.DefaultBackend != nil {
		fmt.Fprintf(b, "  default %s\n", i.DefaultBackend)
	}

	for _, rule := range i.Rules {
		rule.writeText(b)
	}

	for _, entry := range i.TLS {
		fmt.Fprintf(b, "  tls %v secret=%s", entry.Hosts, entry.Secret)
		if cert := entry.Certificate; cert != nil {
			fmt.Fprintf(b, " names=%v until=%s", cert.Names, cert.NotAfter.Format(time.DateOnly))
		}
		b.WriteByte('\n')
	}

	for _, finding := range i.Findings {
		fmt.Fprintf(b, "  warning %s\n", finding)
	}
}

// writeHeadline prints one line with the name of the Ingress and its non-default settings.
func (i *Ingress) writeHeadline(b *strings.Builder) {
	fmt.Fprintf(b, "ingress %s class=%q served=%t", i.Name, i.Class, i.Served)

	policy := i.Policy()
	if policy.HTTPSRedirect != RedirectTLSHosts {
		fmt.Fprintf(b, " redirect=%s", policy.HTTPSRedirect)
	}
	for _, attr := range policy.Attributes() {
		b.WriteString(" " + attr)
	}
	if policy.Upstream != (Upstream{}) {
		b.WriteString(" " + policy.Upstream.String())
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
}

func (r IngressRule) writeText(b *strings.Builder) {
	fmt.Fprintf(b, "  host %q", r.Host)
	if r.IsAlias {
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
