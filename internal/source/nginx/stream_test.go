package nginx

import (
	"slices"
	"strings"
	"testing"
	"time"

	"minato/internal/model"
)

func TestReadStreams(t *testing.T) {
	git := model.ServiceName{Namespace: "dev", Name: "git"}
	for _, c := range []struct {
		protocol   model.Protocol
		key, value string
		want       model.Stream
		problem    string
		hint       bool
	}{
		{model.TCP, "22", "dev/git:2222", model.Stream{ServicePort: 2222}, "", false},
		{model.TCP, "22", "dev/git:ssh", model.Stream{PortName: "ssh"}, "", false},
		{model.TCP, "22", "dev/git:ssh:PROXY", model.Stream{PortName: "ssh", AcceptProxyProtocol: true}, "", false},
		{model.TCP, "22", "dev/git:ssh::proxy", model.Stream{PortName: "ssh", SendProxyProtocol: true}, "", false},
		{model.TCP, "22", "dev/git:1:PROXY:PROXY",
			model.Stream{ServicePort: 1, AcceptProxyProtocol: true, SendProxyProtocol: true}, "", false},
		{model.UDP, "22", "dev/git:1:PROXY:PROXY", model.Stream{ServicePort: 1}, "", false},
		{model.TCP, "ssh", "dev/git:22", model.Stream{}, "not a port", true},
		{model.TCP, "65558", "dev/git:22", model.Stream{}, "not a port", true},
		{model.UDP, "443", "dev/git:22", model.Stream{}, "reserves", true},
		{model.TCP, "22", "git:22", model.Stream{}, "NAMESPACE/SERVICE:PORT", true},
		{model.TCP, "22", "dev/git", model.Stream{}, "NAMESPACE/SERVICE:PORT", true},
		{model.TCP, "22", "dev/git:0", model.Stream{}, "NAMESPACE/SERVICE:PORT", true},
		{model.TCP, "10080", "dev/git:22", model.Stream{}, "need this port", false},
		{model.TCP, "28000", "dev/git:22", model.Stream{}, "need this port", false},
	} {
		got := ParseStreams(model.ObjectName{Namespace: "a", Name: "b"}, c.protocol, map[string]string{c.key: c.value})
		var want []model.Stream
		if c.want.Port, c.want.Protocol, c.want.Service = 22, c.protocol, git; c.problem == "" {
			want = append(want, c.want)
		}
		if !slices.Equal(got.Items, want) || !strings.Contains(strings.Join(got.Findings.Texts(), ""), c.problem) ||
			len(got.Findings)+len(want) != 1 || c.hint != (len(got.Findings) > 0 && got.Findings[0].AlsoInReplaced) {
			t.Errorf("%s %s: %s: got %+v", c.protocol, c.key, c.value, got)
		}
	}
}

func TestStreamSettings(t *testing.T) {
	const usual = 10 * time.Minute
	for _, c := range []struct {
		data map[string]string
		want model.StreamSettings
	}{
		{nil, model.StreamSettings{IdleTimeout: usual, ExpectedUDPResponses: 1, MaxAttempts: 3, RetryTimeout: usual}},
		{map[string]string{"proxy-stream-timeout": "1h 30m", "proxy-stream-responses": "0",
			"proxy-stream-next-upstream-tries": "0", "proxy-stream-next-upstream-timeout": "5"},
			model.StreamSettings{IdleTimeout: 90 * time.Minute, RetryTimeout: 5 * time.Second}},
		{map[string]string{"proxy-stream-timeout": "soon", "proxy-stream-next-upstream": "false"},
			model.StreamSettings{IdleTimeout: usual, ExpectedUDPResponses: 1, MaxAttempts: 1, RetryTimeout: usual}},
	} {
		if g := ParseConfigMap(model.ObjectName{}, c.data); g.StreamSettings != c.want || len(g.IgnoredKeys) > 0 {
			t.Errorf("%v: got %+v, and no effect of %v", c.data, g.StreamSettings, g.IgnoredKeys)
		}
	}
}
