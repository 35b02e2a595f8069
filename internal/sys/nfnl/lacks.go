//go:build linux

package nfnl

import (
	"os"
	"slices"
	"strings"
	"syscall"
)

// LacksVariable lets tests imitate another kernel. It names the expressions to do without, as in "numgen,fib".
const LacksVariable = "MINATO_KERNEL_LACKS"

// Lacks reports whether the kernel has no module for the last expression of a rule. Any other error is left to the
// commit of the real rules.
func (c *Conn) Lacks(f Family, rule ...Expr) bool { return Absent(c.Try(f, rule...)) }

// Try commits a rule, in a table that the same transaction deletes.
func (c *Conn) Try(f Family, rule ...Expr) error {
	if slices.Contains(strings.Split(os.Getenv(LacksVariable), ","), rule[len(rule)-1].Name) {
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

// LacksFib reports whether DestinationType and SourceRouted are missing.
func (c *Conn) LacksFib(f Family) bool { return c.Lacks(f, DestinationType(R(0))) }
