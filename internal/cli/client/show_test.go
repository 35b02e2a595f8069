package client

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"minato/internal/sys/controlsocket"
)

func TestShowAcceptsTheSpellingsOfKubectl(t *testing.T) {
	for line, want := range map[string][2]string{
		"svc":               {"services", ""},
		"service web":       {"services", "web"},
		"svc/web":           {"services", "web"},
		"services shop/web": {"services", "shop/web"},
		"dns svc/web":       {"dns", "svc/web"},
		"svc/web other":     {"svc/web", "other"}, // an unknown view
	} {
		if view, selector := parseShowArgs(strings.Fields(line)); [2]string{view, selector} != want {
			t.Errorf("show %s: got %q and %q, want %q", line, view, selector, want)
		}
	}
}

// fakeInstance has three nodes, of which the first is killed. It answers show with the query that it has received.
func fakeInstance(t *testing.T) *controlsocket.Client {
	backend := controlsocket.Backend{
		Nodes: func(context.Context) ([]controlsocket.Node, error) {
			return []controlsocket.Node{{Name: "node1", Condition: "killed"}, {Name: "node2"}, {Name: "node3"}}, nil
		},
		Show: func(_ context.Context, _ string, q controlsocket.Query, w io.Writer) error {
			_, err := fmt.Fprintf(w, "node=%s namespace=%s width=%d", q.Node, q.Namespace, q.TerminalWidth)
			return err
		},
	}
	server := httptest.NewServer(http.StripPrefix(controlsocket.APIPath, backend.ReadOnlyMux()))
	t.Cleanup(server.Close)

	api, err := url.Parse(server.URL)
	if err != nil {
		t.Fatal(err)
	}
	return controlsocket.NewAPIClient(api, server.Client().Transport)
}

func TestShowConnectionsNamesTheNodeThatItChose(t *testing.T) {
	client := fakeInstance(t)
	for _, tt := range []struct{ view, node, asked, note string }{
		{"connections", "", "node2", "minato: these are only the connections of node2; choose another node with --node\n"},
		{"connections", "node3", "node3", ""},
		{"services", "", "", ""},
	} {
		var out, notes strings.Builder
		c := &cobra.Command{}
		c.SetContext(t.Context())
		c.SetOut(&out)
		c.SetErr(&notes)

		err := showInstanceView(c, client, tt.view, controlsocket.Query{Node: tt.node, Namespace: "shop", TerminalWidth: 80})
		if err != nil || out.String() != "node="+tt.asked+" namespace=shop width=80" || notes.String() != tt.note {
			t.Errorf("%+v: %v, %q, %q", tt, err, &out, &notes)
		}
	}
}
