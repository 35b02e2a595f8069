package proxy

import (
	"context"
	"net/http"
	"testing"

	"minato/internal/model"
)

// TestARequestOutlivesThePoolOfItsRule: the rule gets another Service while the password of a request is checked.
func TestARequestOutlivesThePoolOfItsRule(t *testing.T) {
	w := start(t, nil)
	i := w.serve("x", echo(t))
	other := w.serve("y", echo(t))
	checking, edited := make(chan struct{}), make(chan struct{})
	i = w.change(i, func(i *model.Ingress) {
		i.EditPolicy().Access = &model.AccessControl{Basic: &model.BasicAuth{Passwords: model.HidePasswords(
			func(context.Context, model.Login) bool {
				close(checking)
				<-edited
				return true
			})}}
	})
	go func() {
		defer close(edited)
		<-checking
		w.change(i, func(i *model.Ingress) { i.Rules = []model.IngressRule{{Host: "x", Paths: other.Rules[0].Paths}} })
	}()
	if res, body := w.send(http.MethodGet, "http://x/", "Authorization: Basic YTpi"); res.StatusCode != http.StatusOK {
		t.Errorf("%d %s", res.StatusCode, body)
	}
}
