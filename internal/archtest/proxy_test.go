package archtest

import (
	"go/ast"
	"go/types"
	"regexp"
	"testing"
)

var engines = []string{"internal/proxy/http1", "internal/proxy/http2", "internal/proxy/nethttp"}

// TestOnlyOneEngineSpeaksThroughNetHTTP: the other parts of the proxy may use its constants and its code for cookies
// and passwords, but no server and no client.
func TestOnlyOneEngineSpeaksThroughNetHTTP(t *testing.T) {
	harmless, found := regexp.MustCompile(`^(Status|Method|SameSite|Cookie$|TimeFormat$|Header$|Request$)`), 0
	for _, s := range sources(t) {
		if !within(s.pkg, "internal/proxy") || within(s.pkg, "internal/proxy/nethttp") {
			continue
		}
		ast.Inspect(s.ast, func(n ast.Node) bool {
			if use, ok := n.(*ast.SelectorExpr); ok {
				if pkg, ok := use.X.(*ast.Ident); ok && pkg.Name == "http" {
					if found++; !harmless.MatchString(use.Sel.Name) {
						t.Errorf("%s uses http.%s, which belongs in proxy/nethttp", s.file, use.Sel.Name)
					}
				}
			}
			return true
		})
	}
	if found == 0 {
		t.Error("found no use of net/http, so this test checks nothing")
	}
}

// All namespaces share model.DefaultRoutePolicy, so a change through Ingress.Policy would reach the Ingresses of
// others.
func TestNobodyWritesToASharedPolicy(t *testing.T) {
	shared := regexp.MustCompile(`\.Policy\(\)|DefaultRoutePolicy`)
	for _, s := range sources(t) {
		for n := range ast.Preorder(s.ast) {
			if assign, ok := n.(*ast.AssignStmt); ok {
				for _, to := range assign.Lhs {
					if text := types.ExprString(to); shared.MatchString(text) {
						t.Errorf("%s assigns to %s; use EditPolicy", s.file, text)
					}
				}
			}
		}
	}
}
