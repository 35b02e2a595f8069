// Package shop checks that the dashboard shows what fails in a realistic application, and nothing else.
//
// The application is a shop of twelve Services. Its pods call each other, clients reach it through an Ingress and a
// Gateway, and a scanner sends bad requests all the time. Each subtest plants one fault, waits until the shop's own
// programs or clients notice it, and measures how long Chromium takes to show the cause. The subtest "healthy" restarts
// all Deployments in turn, and expects no problem.
//
// test/e2e/shop runs this on `minato up`, and TestShop in test/cluster/kubeadm on a cluster of kubeadm.
package shop
