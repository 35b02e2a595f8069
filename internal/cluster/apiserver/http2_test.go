package apiserver_test

import (
	"crypto/tls"
	"io"
	"net/url"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"minato/test/kit/apiservertest"
)

// Upstream sets these limits through golang.org/x/net/http2, which passes them on to net/http. Without them, a client
// that has not logged in could make the API buffer much more.
func TestTheAPIAnnouncesUpstreamsLimitsOfHTTP2(t *testing.T) {
	config, err := apiservertest.Start(t, t.TempDir()).AgentConfig()
	if err != nil {
		t.Fatal(err)
	}
	server, err := url.Parse(config.Host)
	if err != nil {
		t.Fatal(err)
	}

	conn, err := tls.Dial("tcp", server.Host, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"h2"}})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(time.Minute))
	io.WriteString(conn, http2.ClientPreface)

	frame, err := http2.NewFramer(conn, conn).ReadFrame()
	settings, ok := frame.(*http2.SettingsFrame)
	if !ok {
		t.Fatalf("the first frame is %v, %v", frame, err)
	}
	for id, want := range map[http2.SettingID]uint32{
		http2.SettingMaxConcurrentStreams: 100,
		http2.SettingInitialWindowSize:    256 << 10,
		http2.SettingMaxFrameSize:         256 << 10,
	} {
		if got, _ := settings.Value(id); got != want {
			t.Errorf("%v is %d, want %d", id, got, want)
		}
	}
}
