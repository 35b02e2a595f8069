package metallb

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/ptr"

	"minato/internal/model"
)

const (
	defaultBGPPort    = 179
	defaultHoldTime   = 90 * time.Second
	maxBGPTimer       = 65535 * time.Second // the hold time is a 16-bit field in BGP
	maxBGPPasswordLen = 80                  // bytes; the kernel's limit for TCP MD5
	// defaultMinimumTTL accepts BFD packets with any TTL. MetalLB documents a default of 254, but actually accepts any TTL
	// from a multihop peer.
	defaultMinimumTTL = 1
)

// peerSpec is the spec of a BGPPeer.
type peerSpec struct {
	MyASN           uint32                 `json:"myASN"`
	LocalASN        uint32                 `json:"localASN"`
	PeerASN         uint32                 `json:"peerASN"`
	DynamicASN      string                 `json:"dynamicASN"`
	Address         string                 `json:"peerAddress"`
	Port            uint16                 `json:"peerPort"`
	Interface       string                 `json:"interface"`
	SourceAddress   string                 `json:"sourceAddress"`
	VRF             string                 `json:"vrf"`
	RouterID        string                 `json:"routerID"`
	HoldTime        string                 `json:"holdTime"`
	KeepaliveTime   string                 `json:"keepaliveTime"`
	ConnectTime     string                 `json:"connectTime"`
	NodeSelectors   []metav1.LabelSelector `json:"nodeSelectors"`
	Password        model.Password         `json:"password"`
	PasswordSecret  corev1.SecretReference `json:"passwordSecret"`
	BFDProfile      string                 `json:"bfdProfile"`
	GracefulRestart bool                   `json:"enableGracefulRestart"`
	MultiHop        bool                   `json:"ebgpMultiHop"`
	DualStack       bool                   `json:"dualStackAddressFamily"`
	DisableMP       bool                   `json:"disableMP"`
}

// peerConfig is a BGP peer with the names of its Secret and BFDProfile, which are resolved later.
type peerConfig struct {
	model.BGPPeer
	secretName, profileName string
}

// setPeer validates the spec of a BGPPeer and stores it in o.
func (o *BGPObject) setPeer(spec *peerSpec) error {
	o.peer = peerConfig{
		secretName:  spec.PasswordSecret.Name,
		profileName: spec.BFDProfile,
		BGPPeer: model.BGPPeer{
			Name:      o.Name().Name,
			Object:    o.ref,
			DisableMP: spec.DisableMP,
			Session: model.BGPSession{
				Port:            cmp.Or(spec.Port, defaultBGPPort),
				Interface:       spec.Interface,
				VRF:             spec.VRF,
				Password:        spec.Password,
				MultiHop:        spec.MultiHop,
				GracefulRestart: spec.GracefulRestart,
				DualStack:       spec.DualStack,
			},
		},
	}
	if spec.DisableMP {
		o.warnf("spec.disableMP has no effect: a session carries only the IP family of its peer, unless " +
			"spec.dualStackAddressFamily is set")
	}

	var err error
	o.peer.Nodes, err = convertSelectors("spec.nodeSelectors", spec.NodeSelectors)
	return cmp.Or(o.setASNs(spec), o.setAddresses(spec), o.setTimers(spec), o.checkPassword(spec), err)
}

// setASNs validates and sets the local and the remote AS number. The remote one stays 0 for dynamicASN "external".
func (o *BGPObject) setASNs(spec *peerSpec) error {
	s := &o.peer.Session
	s.LocalASN = cmp.Or(spec.LocalASN, spec.MyASN)
	s.PeerASN = spec.PeerASN
	switch {
	case spec.MyASN == 0:
		return errors.New("spec.myASN is missing")
	case spec.PeerASN == 0 && spec.DynamicASN == "":
		return errors.New("spec.peerASN is missing; set it, or spec.dynamicASN")
	case spec.PeerASN != 0 && spec.DynamicASN != "":
		return errors.New("spec.peerASN and spec.dynamicASN are both set; remove one of them")
	case spec.PeerASN == spec.MyASN && spec.MultiHop:
		return errors.New("spec.ebgpMultiHop is for eBGP, but spec.peerASN equals spec.myASN; remove it")
	case spec.DynamicASN == "internal":
		s.PeerASN = s.LocalASN
	case spec.DynamicASN != "" && spec.DynamicASN != "external":
		return fmt.Errorf("spec.dynamicASN is %.40q; it must be internal or external", spec.DynamicASN)
	}

	if s.MultiHop && s.IsIBGP() {
		s.MultiHop = false
		o.warnf("spec.ebgpMultiHop has no effect, because the session is iBGP")
	}
	return nil
}

// setAddresses validates and sets the session's peer address, source address and router ID.
func (o *BGPObject) setAddresses(spec *peerSpec) error {
	switch {
	case spec.Address == "" && spec.Interface == "":
		return errors.New("spec.peerAddress is missing; set it, or spec.interface")
	case spec.Address != "" && spec.Interface != "":
		return errors.New("spec.peerAddress and spec.interface are both set; remove one of them")
	}

	s := &o.peer.Session
	var errs [3]error
	s.Addr, errs[0] = parseOptionalAddr("spec.peerAddress", spec.Address)
	s.Source, errs[1] = parseOptionalAddr("spec.sourceAddress", spec.SourceAddress)
	s.RouterID, errs[2] = parseOptionalAddr("spec.routerID", spec.RouterID)
	if s.Source.IsValid() && s.Source.Is4() != s.Addr.Is4() { // an unnumbered peer has no Addr, and counts as IPv6
		s.Source = netip.Addr{}
		o.warnf("spec.sourceAddress has no effect, because the session uses the other IP family")
	}
	if s.RouterID.Is6() || s.RouterID.IsUnspecified() {
		s.RouterID = netip.Addr{}
		o.warnf("spec.routerID has no effect, because a router ID is an IPv4 address other than 0.0.0.0")
	}
	return cmp.Or(errs[:]...)
}

// parseOptionalAddr parses the IP address in a field. An empty text yields the zero Addr.
func parseOptionalAddr(field, text string) (netip.Addr, error) {
	a, err := netip.ParseAddr(text)
	if text != "" && (err != nil || a.Zone() != "") {
		return netip.Addr{}, fmt.Errorf("%s: %.60q is not an IP address", field, text)
	}
	return a.Unmap(), nil
}

// setTimers validates and sets the session's timers. If only one of the hold time and the keepalive time is set, it
// derives the other. A keepalive time of 0 counts as unset, because MetalLB stores 0 for a v1beta1 BGPPeer that omits
// it.
func (o *BGPObject) setTimers(spec *peerSpec) error {
	hold, errHold := parseOptionalDuration("spec.holdTime", spec.HoldTime)
	keepalive, errKeepalive := parseOptionalDuration("spec.keepaliveTime", spec.KeepaliveTime)
	connect, errConnect := parseOptionalDuration("spec.connectTime", spec.ConnectTime)
	if err := cmp.Or(errHold, errKeepalive, errConnect); err != nil {
		return err
	}

	switch {
	case spec.HoldTime == "" && spec.KeepaliveTime == "":
		hold = defaultHoldTime
	case spec.HoldTime == "":
		// By convention, the hold time is three keepalive intervals. min prevents an overflow.
		hold = 3 * min(keepalive, maxBGPTimer)
	}

	// BGP sends the hold time in whole seconds, and allows only 0 or at least 3.
	roundedHold := hold.Truncate(time.Second)
	switch {
	case roundedHold != 0 && roundedHold < 3*time.Second && spec.HoldTime == "":
		return fmt.Errorf("spec.keepaliveTime is %s; it must be at least 1s", keepalive)
	case roundedHold != 0 && roundedHold < 3*time.Second:
		return fmt.Errorf("spec.holdTime is %s; it must be 0s or at least 3s", hold)
	case keepalive > hold && spec.HoldTime != "":
		return fmt.Errorf("spec.keepaliveTime is %s; it must not be longer than spec.holdTime, %s", keepalive, hold)
	case spec.ConnectTime != "" && (connect < time.Second || connect > maxBGPTimer || connect%time.Second != 0):
		return fmt.Errorf("spec.connectTime is %s; it must be a whole number of seconds from 1s to 65535s", connect)
	case roundedHold == 0:
		o.warnf("the hold time is 0s, so only BFD can notice that this peer or a node has failed; MetalLB up to v0.14.8 " +
			"read this value as 90s, so set spec.holdTime to that or remove it")
	case roundedHold > maxBGPTimer:
		o.warnf("the hold time is shortened to 65535s, which is the longest that BGP allows")
	}

	s := &o.peer.Session
	s.HoldTime = min(roundedHold, maxBGPTimer)
	s.ConnectRetry = connect
	if keepalive <= 0 {
		keepalive = s.HoldTime / 3
	}
	// Use whole seconds, at least one. A hold time of 0 also turns keepalives off.
	s.Keepalive = min(max(keepalive.Truncate(time.Second), time.Second), s.HoldTime)
	return nil
}

// parseOptionalDuration parses the duration in a field. An empty text yields 0.
func parseOptionalDuration(field, text string) (time.Duration, error) {
	d, err := time.ParseDuration(cmp.Or(text, "0"))
	if err != nil {
		return 0, fmt.Errorf("%s: %.40q is not a duration, such as 90s", field, text)
	}
	return d, nil
}

func (o *BGPObject) checkPassword(spec *peerSpec) error {
	secret := spec.PasswordSecret
	switch {
	case spec.Password != "" && secret.Name != "":
		return errors.New("spec.password and spec.passwordSecret are both set; remove one of them")
	case len(spec.Password) > maxBGPPasswordLen:
		return fmt.Errorf("spec.password is longer than %d bytes", maxBGPPasswordLen)
	case secret.Namespace != "" && secret.Name == "":
		o.warnf("spec.passwordSecret has no effect, because it has no name")
	case secret.Namespace != "" && secret.Namespace != o.Name().Namespace:
		o.warnf("spec.passwordSecret.namespace has no effect: the Secret is read from namespace %s", o.Name().Namespace)
	}
	return nil
}

// bfdProfileSpec is the spec of a BFDProfile, or a profile in the ConfigMap. The intervals are in milliseconds.
type bfdProfileSpec struct {
	ReceiveInterval  *uint32 `json:"receiveInterval" yaml:"receive-interval"`
	TransmitInterval *uint32 `json:"transmitInterval" yaml:"transmit-interval"`
	DetectMultiplier *uint32 `json:"detectMultiplier" yaml:"detect-multiplier"`
	EchoInterval     *uint32 `json:"echoInterval" yaml:"echo-interval"`
	MinimumTTL       *uint32 `json:"minimumTtl" yaml:"minimum-ttl"`
	EchoMode         bool    `json:"echoMode" yaml:"echo-mode"`
	Passive          bool    `json:"passiveMode" yaml:"passive-mode"`
}

// setBFDProfile validates the spec of a BFDProfile and stores it in o. It returns the first error.
func (o *BGPObject) setBFDProfile(spec *bfdProfileSpec) (err error) {
	// checkedNumber applies the default and checks the range. It stores the first error in the result err.
	checkedNumber := func(field string, value *uint32, defaultValue, minValue, maxValue uint32) uint32 {
		n := ptr.Deref(value, defaultValue)
		err = cmp.Or(err, checkRange(field, int64(n), int64(minValue), int64(maxValue)))
		return n
	}

	checkedInterval := func(field string, value *uint32) time.Duration {
		return time.Duration(checkedNumber(field, value, 300, 10, 60_000)) * time.Millisecond
	}

	o.profile = model.BFDProfile{
		Name:             o.Name().Name,
		Passive:          spec.Passive,
		ReceiveInterval:  checkedInterval("spec.receiveInterval", spec.ReceiveInterval),
		TransmitInterval: checkedInterval("spec.transmitInterval", spec.TransmitInterval),
		Multiplier:       uint8(checkedNumber("spec.detectMultiplier", spec.DetectMultiplier, 3, 2, 255)),
		MinimumTTL:       uint8(checkedNumber("spec.minimumTtl", spec.MinimumTTL, defaultMinimumTTL, 1, 254)),
	}

	checkedInterval("spec.echoInterval", spec.EchoInterval) // check the range, although the value is not used
	const noEcho = " has no effect, because minato has no echo mode; BFD detects failures with its control packets"
	if spec.EchoMode {
		o.warnf("spec.echoMode" + noEcho)
	} else if spec.EchoInterval != nil {
		o.warnf("spec.echoInterval" + noEcho)
	}
	return err
}

func checkRange(field string, n, minValue, maxValue int64) error {
	if n < minValue || n > maxValue {
		return fmt.Errorf("%s is %d; it must be from %d to %d", field, n, minValue, maxValue)
	}
	return nil
}
