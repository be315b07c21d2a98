// Logs in by one mechanism over TLS, and publishes records for some seconds, at least one:
// login LIBRARY BROKERS CA MECHANISM USER PASSWORD TOPIC SECONDS CERTIFICATE
// The password of "OAUTHBEARER" is a JSON list of tokens, one for each login.
package main

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"
)

// login is what a client is told.
type login struct {
	brokers                          []string
	tls                              *tls.Config
	mechanism, user, password, topic string
	tokens                           []string
	lock                             sync.Mutex
}

// token is the next one; the last serves for good.
func (l *login) token() string {
	l.lock.Lock()
	defer l.lock.Unlock()
	next := l.tokens[0]
	if len(l.tokens) > 1 {
		l.tokens = l.tokens[1:]
	}
	return next
}

// libraries open a client of each library; the result publishes one record.
var libraries = map[string]func(*login) (func() error, error){"franz": franz, "sarama": saramas}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	given := os.Args[1:]
	trusted := x509.NewCertPool()
	trusted.AppendCertsFromPEM(must(os.ReadFile(given[2])))
	l := &login{
		brokers: strings.Split(given[1], ","), tls: &tls.Config{RootCAs: trusted},
		mechanism: given[3], user: given[4], password: given[5], topic: given[6],
	}
	switch l.mechanism {
	case "certificate":
		l.tls.Certificates = []tls.Certificate{must(tls.LoadX509KeyPair(given[8], given[8]))}
	case "OAUTHBEARER":
		must(0, json.Unmarshal([]byte(l.password), &l.tokens))
	}
	publish := must(libraries[given[0]](l))
	end := time.Now().Add(time.Duration(must(strconv.ParseFloat(given[7], 64)) * float64(time.Second)))
	for {
		must(0, publish())
		if !time.Now().Before(end) {
			return
		}
		time.Sleep(500 * time.Millisecond)
	}
}
