package model

// Code is the kind of a Finding. There is one for each case that a caller tells apart, not for each sentence. Scripts
// read them, so none is ever renamed. CodeTable says what each one means.
type Code string

// Settings.
const (
	ValueInvalid      Code = "ValueInvalid"
	SettingIgnored    Code = "SettingIgnored"
	SnippetForbidden  Code = "SnippetForbidden"
	ForeignAnnotation Code = "ForeignAnnotation"
	ConfigMapUnusable Code = "ConfigMapUnusable"
	SecretUnusable    Code = "SecretUnusable"
)

// Services.
const (
	SliceUnused         Code = "SliceUnused"
	NoEndpoints         Code = "NoEndpoints"
	PortUndeclared      Code = "PortUndeclared"
	PortClosed          Code = "PortClosed"
	PortUnprobed        Code = "PortUnprobed"
	AliasBroken         Code = "AliasBroken"
	AddressConflict     Code = "AddressConflict"
	AddressMissing      Code = "AddressMissing"
	AddressUnreachable  Code = "AddressUnreachable"
	PortMissing         Code = "PortMissing"
	NoLocalEndpoint     Code = "NoLocalEndpoint"
	EndpointUnreachable Code = "EndpointUnreachable"
	SelectorTooWide     Code = "SelectorTooWide"
	AddressUnused       Code = "AddressUnused"
	AddressInternal     Code = "AddressInternal"
	SourceDenied        Code = "SourceDenied"
)

// DNS names.
const (
	NameMissing    Code = "NameMissing"
	NameMistaken   Code = "NameMistaken"
	NameOutside    Code = "NameOutside"
	NameOverridden Code = "NameOverridden"
	DNSUnused      Code = "DNSUnused"
	DNSUnavailable Code = "DNSUnavailable"
)

// Nodes and the network.
const (
	NodeUnavailable Code = "NodeUnavailable"
	KernelDiffers   Code = "KernelDiffers"
	HostBlocks      Code = "HostBlocks"
	HTTPProxyUsed   Code = "HTTPProxyUsed"
	ProbeFailed     Code = "ProbeFailed"
)

// Ingresses, Gateways and routes.
const (
	ClassUnserved       Code = "ClassUnserved"
	AddressShared       Code = "AddressShared"
	Closed              Code = "Closed"
	ProtectionWeak      Code = "ProtectionWeak"
	AuthUnreachable     Code = "AuthUnreachable"
	CertificateMissing  Code = "CertificateMissing"
	CertificateUnused   Code = "CertificateUnused"
	HostTaken           Code = "HostTaken"
	PathTaken           Code = "PathTaken"
	CanaryUnused        Code = "CanaryUnused"
	BackendMissing      Code = "BackendMissing"
	BackendPortMissing  Code = "BackendPortMissing"
	BackendNotPermitted Code = "BackendNotPermitted"
	BackendInvalid      Code = "BackendInvalid"
	BackendNotReady     Code = "BackendNotReady"
	BackendProtocol     Code = "BackendProtocol"
	PathLiteral         Code = "PathLiteral"
	CertificateExpired  Code = "CertificateExpired"
	ListenerInvalid     Code = "ListenerInvalid"
	RouteDetached       Code = "RouteDetached"
	RuleInvalid         Code = "RuleInvalid"
	PolicyInvalid       Code = "PolicyInvalid"
	RouteMissing        Code = "RouteMissing"
	ListenerMissing     Code = "ListenerMissing"
	RedirectLoop        Code = "RedirectLoop"
	BackendFailing      Code = "BackendFailing"
	CertificateInvalid  Code = "CertificateInvalid"
	MiddlewareMissing   Code = "MiddlewareMissing"
)

// NetworkPolicies.
const (
	PolicyBlocks          Code = "PolicyBlocks"
	PolicyBlocksDNS       Code = "PolicyBlocksDNS"
	PolicyBlocksWebhook   Code = "PolicyBlocksWebhook"
	PolicyBlocksOutside   Code = "PolicyBlocksOutside"
	PolicyPeerMissing     Code = "PolicyPeerMissing"
	NamespaceLabelMissing Code = "NamespaceLabelMissing"
	PolicyMismatch        Code = "PolicyMismatch"
	PolicySelectsNothing  Code = "PolicySelectsNothing"
)

// Manifests.
const (
	ManifestInvalid   Code = "ManifestInvalid"
	ChartFails        Code = "ChartFails"
	VariableUndefined Code = "VariableUndefined"
	NotDeployed       Code = "NotDeployed"
)

// Parts of a connection that `explain` has not checked.
const (
	Unchecked       Code = "Unchecked"
	UncheckedPath   Code = "UncheckedPath"
	UncheckedObject Code = "UncheckedObject"
	UncheckedPolicy Code = "UncheckedPolicy"
	UncheckedDetour Code = "UncheckedDetour"
)
