//go:build linux

package bgp

import (
	"bufio"
	"bytes"
	"encoding/hex"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	packet "github.com/osrg/gobgp/v4/pkg/packet/bgp"

	"minato/internal/model"
)

const marker = "ffffffffffffffffffffffffffffffff"

func unhex(t testing.TB, text string) []byte {
	b, err := hex.DecodeString(strings.ReplaceAll(text, " ", ""))
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func reading(b []byte) *messageConn {
	return &messageConn{reader: bufio.NewReaderSize(bytes.NewReader(b), packet.BGP_MAX_MESSAGE_LENGTH)}
}

// No router at hand lacks 4-byte AS numbers and accepts AS_TRANS, so the bytes are those of RFC 6793, 4.2.2.
func TestAnOldPeerGetsALongASNumberInAS4Path(t *testing.T) {
	old := sessionParams{localASN: 4200000001, families: []packet.Family{packet.RF_IPv4_UC},
		peerPath: peerPath{nextHop4: netip.MustParseAddr("192.0.2.11")}}
	messages, err := old.buildAdvertisements([]netip.Prefix{netip.MustParsePrefix("198.51.100.0/24")}, routeAttrs{})
	if err != nil {
		t.Fatal(err)
	}
	got, err := messages[0].Serialize()
	want := unhex(t, marker+"0036 02 0000 001b 40010100 400204 0201 5ba0 400304 c000020b c01106 0201 fa56ea01 18c63364")
	if !bytes.Equal(got, want) {
		t.Errorf("got  %x, %v\nwant %x", got, err, want)
	}
}

func TestRoutesWhoseCommunitiesFillAMessageAreRefused(t *testing.T) {
	peer := sessionParams{fourOctetASNs: true, families: []packet.Family{packet.RF_IPv6_UC},
		peerPath: peerPath{local: netip.MustParseAddr("fe80::1")}}
	refused := false
	for n := 980; n < 1030; n++ {
		messages, err := peer.buildAdvertisements([]netip.Prefix{netip.MustParsePrefix("2001:db8::1/128")},
			routeAttrs{communities: packUint32s(make([]uint32, n))})
		if refused = err == errTooManyCommunities; refused {
			continue
		}
		if _, err := messages[0].Serialize(); err != nil {
			t.Errorf("%d communities: %v", n, err)
		}
	}
	if !refused {
		t.Error("communities of more than 4096 bytes were accepted")
	}
}

func TestReadingAMessage(t *testing.T) {
	for name, tt := range map[string]struct{ bytes, want string }{
		"a keepalive":                 {marker + "0013 04", ""},
		"an update is never parsed":   {marker + "0017 02 ffffffff", ""},
		"another protocol":            {hex.EncodeToString([]byte("SSH-2.0-OpenSSH_9.2p1\r\n")), "marker"},
		"too long":                    {marker + "1001 02", "too long"},
		"shorter than its header":     {marker + "0012 04", "unknown message type"},
		"a type that does not exist":  {marker + "0013 09", "unknown message type"},
		"an OPEN that ends too early": {marker + "0015 01 04fd", "Not all BGP Open"},
	} {
		_, err := reading(unhex(t, tt.bytes)).decodeNext()
		if (err == nil) != (tt.want == "") || err != nil && !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: the error is %v, want %q", name, err, tt.want)
		}
	}
}

func TestTheCapabilitiesOfAPeerAreFoundInEveryForm(t *testing.T) {
	const long, version = "41040000fde9", "4b03 612f31" // the latter is capability 75, in a form that gobgp refuses
	for name, tt := range map[string]struct{ parameters, want string }{
		"none":                        {"00", "[]"},
		"one parameter for each":      {"10 0206" + long + "0206 010400010001", "[4-octet-as multiprotocol]"},
		"extended parameters":         {"ff ff 0009 020006" + long, "[4-octet-as]"},
		"beside one that is not used": {"0d 020b" + version + long, "[4-octet-as]"},
		"beside another parameter":    {"0b 010100 0206" + long, "[4-octet-as]"},
		"a short list":                {"09 0206" + long, "cut off"},
		"a short parameter":           {"08 0207" + long, "cut off"},
		"a short capability":          {"05 0203 410400", "cut off"},
	} {
		m, err := parseOpen(unhex(t, "04 fde9 005a c0000201"+tt.parameters))
		got := fmt.Sprint(err)
		if err == nil {
			var codes []packet.BGPCapabilityCode
			for _, c := range openCapabilities(m) {
				codes = append(codes, c.Code())
			}
			got = fmt.Sprint(m.MyAS, m.HoldTime, m.ID, codes)
			tt.want = "65001 90 192.0.2.1 " + tt.want
		}
		if !strings.HasSuffix(got, tt.want) {
			t.Errorf("%s: got %s, want %s", name, got, tt.want)
		}
	}
}

func TestTheDefaultRouterID(t *testing.T) {
	addr := netip.MustParseAddr
	for _, tt := range []struct {
		node string
		own  []netip.Addr
		want string
	}{
		{"node2", []netip.Addr{addr("2001:db8::2"), addr("192.0.2.2")}, "192.0.2.2"},
		{"node1", nil, "64.37.239.133"},
		{"node2", nil, "125.116.230.28"}, // the hash begins with 250
	} {
		if got := defaultRouterID(&Config{Node: tt.node, Addrs: tt.own}); got.String() != tt.want {
			t.Errorf("%s with %v has %s, want %s", tt.node, tt.own, got, tt.want)
		}
	}
}

func TestTheTextOfAPeerIsQuoted(t *testing.T) {
	got := describeNotification(&packet.BGPNotification{ErrorCode: 6, ErrorSubcode: 2, Data: []byte("\x05up\n\x1b\xff")})
	if want := `(administrative shutdown): "up\n\x1b\xff"`; !strings.HasSuffix(got, want) {
		t.Errorf("got %q, want it to end with %q", got, want)
	}
}

func TestTheShorterHoldTimeCounts(t *testing.T) {
	for _, tt := range []struct{ hold, keepalive, theirs, wantHold, wantKeepalive time.Duration }{
		{90, 30, 180, 90, 30}, {90, 30, 9, 9, 3}, {90, 2, 9, 9, 2}, {90, 30, 0, 0, 0}, {0, 0, 9, 0, 0}, {9, 0, 9, 9, 3},
	} {
		got, err := negotiateParams(&model.BGPSession{LocalASN: 1, HoldTime: tt.hold * time.Second,
			Keepalive: tt.keepalive * time.Second},
			peerPath{}, &packet.BGPOpen{Version: 4, MyAS: 2, HoldTime: uint16(tt.theirs), ID: netip.MustParseAddr("192.0.2.1")})
		if err != nil || got.holdTime != tt.wantHold*time.Second || got.keepalive != tt.wantKeepalive*time.Second {
			t.Errorf("%d: got %+v, %v", tt, got, err)
		}
	}
}

func FuzzMessagesOfAPeer(f *testing.F) {
	f.Add(unhex(f, marker+"002d 01 04 fde9 005a c0000201 10 020e 010400010001 41040000fde9 0200"))
	f.Add(unhex(f, marker+"0018 03 0602 026f6b"))
	f.Fuzz(func(t *testing.T, b []byte) {
		m, err := reading(b).decodeNext()
		if err != nil {
			return
		}
		switch body := m.Body.(type) {
		case *packet.BGPOpen:
			agreed, err := negotiateParams(&model.BGPSession{LocalASN: 1, HoldTime: time.Minute}, peerPath{}, body)
			if err == nil && (agreed.holdTime > time.Minute || agreed.keepalive > agreed.holdTime/3) {
				t.Errorf("the timers are %s and %s", agreed.holdTime, agreed.keepalive)
			}
		case *packet.BGPNotification:
			if text := describeNotification(body); strings.ContainsAny(text, "\n\x1b") {
				t.Errorf("the text is %q", text)
			}
		}
	})
}
