// Command floor is the least that can follow an API server and answer for its Services: a watch, a map and a socket.
// Its time from a change to an answer is the delay of the API and of the machine. A DNS server can only add to that
// time. The program itself is not a DNS server.
package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"net/http"
	"sync"

	mdns "github.com/miekg/dns"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
)

func main() {
	kubeconfig := flag.String("kubeconfig", "", "`file` that says where the API server is")
	at := flag.String("at", "", "`address:port` to answer at")
	flag.Parse()
	api, err := clientcmd.BuildConfigFromFlags("", *kubeconfig)
	if err != nil {
		log.Fatal(err)
	}
	client, err := rest.HTTPClientFor(api)
	if err != nil {
		log.Fatal(err)
	}

	var names sync.Map // a Service's name: its address
	errs := make(chan error, 2)
	go func() { errs <- follow(client, api.Host, &names) }()
	go func() {
		errs <- mdns.ListenAndServe(*at, "udp",
			mdns.HandlerFunc(func(w mdns.ResponseWriter, q *mdns.Msg) {
				m := new(mdns.Msg).SetReply(q)
				if addr, ok := names.Load(mdns.SplitDomainName(q.Question[0].Name)[0]); ok {
					rr, _ := mdns.NewRR(fmt.Sprintf("%s 5 IN A %s", q.Question[0].Name, addr))
					m.Answer = append(m.Answer, rr)
				}
				w.WriteMsg(m)
			}))
	}()
	log.Fatal(<-errs)
}

// follow keeps names at what the API says, until it fails.
func follow(client *http.Client, api string, names *sync.Map) error {
	var list corev1.ServiceList
	answer, err := client.Get(api + "/api/v1/services")
	if err != nil {
		return err
	}
	if err := json.NewDecoder(answer.Body).Decode(&list); err != nil {
		return err
	}
	answer.Body.Close()
	for _, s := range list.Items {
		names.Store(s.Name, s.Spec.ClusterIP)
	}
	events, err := client.Get(api + "/api/v1/services?watch=true")
	if err != nil {
		return err
	}
	defer events.Body.Close()
	for d := json.NewDecoder(events.Body); ; {
		var e struct{ Object corev1.Service }
		if err := d.Decode(&e); err != nil {
			return err
		}
		names.Store(e.Object.Name, e.Object.Spec.ClusterIP)
	}
}
