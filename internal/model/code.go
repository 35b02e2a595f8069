package model

// Code identifies the kind of a Finding. There is one code for each case that callers need to distinguish, not one for
// each message. Scripts depend on the codes, so they are never renamed. CodeTable describes each code.
type Code string

// Codes for problems with settings, such as annotations, ConfigMaps and flags.
const (
	ValueInvalid      Code = "ValueInvalid"
	SettingIgnored    Code = "SettingIgnored"
	SnippetForbidden  Code = "SnippetForbidden"
	ForeignAnnotation Code = "ForeignAnnotation"
	ConfigMapUnusable Code = "ConfigMapUnusable"
	SecretUnusable    Code = "SecretUnusable"
)

// Codes for problems with Services and their endpoints.
const (
	SliceUnused         Code = "SliceUnused"
	NoEndpoints         Code = "NoEndpoints"
	PortUndeclared      Code = "PortUndeclared"
	PortClosed          Code = "PortClosed"
	PortUnprobed        Code = "PortUnprobed"
	ProbePortMissing    Code = "ProbePortMissing"
	LoopbackOnly        Code = "LoopbackOnly"
	LocalhostUnserved   Code = "LocalhostUnserved"
	ServiceNameMissing  Code = "ServiceNameMissing"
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

// Codes for problems with DNS names.
const (
	NameMissing    Code = "NameMissing"
	NameMistaken   Code = "NameMistaken"
	NameOutside    Code = "NameOutside"
	NameOverridden Code = "NameOverridden"
	DNSUnused      Code = "DNSUnused"
	DNSUnavailable Code = "DNSUnavailable"
)

// Codes for problems with nodes and the network.
const (
	NodeUnavailable Code = "NodeUnavailable"
	KernelDiffers   Code = "KernelDiffers"
	HostBlocks      Code = "HostBlocks"
	HTTPProxyUsed   Code = "HTTPProxyUsed"
	ProbeFailed     Code = "ProbeFailed"
)

// Codes for problems with Ingresses, Gateways and routes.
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
	PathHidden          Code = "PathHidden"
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

// Codes for problems with NetworkPolicies.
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

// Codes for problems with ServiceMonitors and PodMonitors.
const (
	MonitorPortMissing    Code = "MonitorPortMissing"
	MonitorSelectsNothing Code = "MonitorSelectsNothing"
)

// Codes for problems with manifests.
const (
	ManifestInvalid   Code = "ManifestInvalid"
	ChartFails        Code = "ChartFails"
	VariableUndefined Code = "VariableUndefined"
	NotDeployed       Code = "NotDeployed"
)

// Codes for the effects of a change, which `explain --base` reports.
const (
	ProtectionLost      Code = "ProtectionLost"
	NoLongerChecked     Code = "NoLongerChecked"
	ExposureAdded       Code = "ExposureAdded"
	ExposureRemoved     Code = "ExposureRemoved"
	ReachabilityChanged Code = "ReachabilityChanged"
)

// Codes for the parts of a connection that `explain` has not checked.
const (
	Unchecked       Code = "Unchecked"
	UncheckedPath   Code = "UncheckedPath"
	UncheckedObject Code = "UncheckedObject"
	UncheckedPolicy Code = "UncheckedPolicy"
	UncheckedDetour Code = "UncheckedDetour"
)
