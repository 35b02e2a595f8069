//go:build linux

package nfnl

import (
	"os"
	"slices"
	"strings"
	"syscall"
)

// UnsupportedExprsEnv lets tests imitate another kernel. It lists the expressions to treat as missing, as in
// "numgen,fib".
const UnsupportedExprsEnv = "MINATO_KERNEL_LACKS"

// LacksExpr reports whether the kernel has no module for the last expression of a rule. It ignores other errors, which
// the commit of the real rules will report.
func (c *Conn) LacksExpr(f Family, rule ...Expr) bool { return IsUnsupported(c.ProbeRule(f, rule...)) }

// ProbeRule tests whether the kernel accepts a rule. It adds the rule to a table that the same transaction deletes
// again.
func (c *Conn) ProbeRule(f Family, rule ...Expr) error {
	if slices.Contains(strings.Split(os.Getenv(UnsupportedExprsEnv), ","), rule[len(rule)-1].Name) {
		return syscall.ENOENT
	}

	const name = "trial-of-minato"
	b := NewBatch()
	b.AddTable(Table{Family: f, Name: name})
	b.AddChain(Chain{Family: f, Table: name, Name: name})
	b.AddRule(Rule{Family: f, Table: name, Chain: name, Exprs: rule})
	b.DeleteTable(f, name)
	return c.Commit(b)
}

// LacksFIB reports whether the kernel lacks the fib expression, which DestinationType and ReversePathCheck need.
func (c *Conn) LacksFIB(f Family) bool { return c.LacksExpr(f, DestinationType(R(0))) }
