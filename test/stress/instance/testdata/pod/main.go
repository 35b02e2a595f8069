// Command pod answers HTTP requests with its host name, if the files of its image and its volumes are whole. It does
// without net/http, which would triple its size.
package main

import (
	"bytes"
	"os"
	"strconv"
	"syscall"
)

func main() {
	name, data := read("/name"), read("/data")
	if !bytes.Equal(data, bytes.Repeat(name, 10000)) {
		panic("/data is damaged")
	}
	read("/ca/ca.crt")
	read("/etc/hosts")
	read("/var/run/secrets/kubernetes.io/serviceaccount/token")
	host, err := os.Hostname()
	check(err)
	l, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM, 0)
	check(err)
	check(syscall.Bind(l, &syscall.SockaddrInet4{Port: 80}))
	check(syscall.Listen(l, 16))
	for {
		fd, _, err := syscall.Accept(l)
		if err != nil {
			continue
		}
		c := os.NewFile(uintptr(fd), "connection")
		c.Read(make([]byte, 8192))
		c.WriteString("HTTP/1.0 200 OK\r\nContent-Length: " + strconv.Itoa(len(host)) + "\r\n\r\n" + host)
		c.Close()
	}
}

func read(file string) []byte {
	data, err := os.ReadFile(file)
	check(err)
	if len(data) == 0 || data[0] == 0 {
		panic(file + " is empty")
	}
	return data
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
