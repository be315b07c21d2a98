// The clients of benchmarks/grown.py. The module benchmarks/peers/grown/clients.py describes their input and output.
package main

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"io"
	"log"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

// Access says how clients reach the cluster.
type Access struct {
	Brokers        []string
	CAFile         string `json:"ca_file"`
	User, Password string
	tls            *tls.Config
}

// Plan is what this process is to do. It has one of the three roles.
type Plan struct {
	Access    Access
	Bystander *Bystander
	Crowd     *Crowd
	Fill      *Fill
}

// Fill writes so many megabytes to a topic.
type Fill struct {
	Topic     string
	Megabytes int
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func (access *Access) loadAuthority() {
	pem, err := os.ReadFile(access.CAFile)
	roots := x509.NewCertPool()
	if err != nil || !roots.AppendCertsFromPEM(pem) {
		log.Fatalf("%s has no certificate: %v", access.CAFile, err)
	}
	access.tls = &tls.Config{RootCAs: roots}
}

func (access *Access) mechanism() sasl.Mechanism {
	return scram.Auth{User: access.User, Pass: access.Password}.AsSha256Mechanism()
}

// connect returns a client that keeps idle connections and waits for records as long as Java's clients do.
func (access *Access) connect(options ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append([]kgo.Opt{kgo.SeedBrokers(access.Brokers...), kgo.DialTLSConfig(access.tls),
		kgo.SASL(access.mechanism()), kgo.ConnIdleTimeout(9 * time.Minute), kgo.FetchMaxWait(500 * time.Millisecond),
		kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.DisableClientMetrics()}, options...)...)
	check(err)
	return client
}

func (fill *Fill) run(access *Access) {
	value := make([]byte, 100_000)
	rand.Read(value)
	client := access.connect(kgo.DefaultProduceTopic(fill.Topic), kgo.MaxBufferedRecords(200))
	for range 10 * fill.Megabytes {
		client.Produce(context.Background(), &kgo.Record{Value: value}, func(_ *kgo.Record, err error) { check(err) })
	}
	check(client.Flush(context.Background()))
}

func main() {
	var plan Plan
	check(json.NewDecoder(os.Stdin).Decode(&plan))
	plan.Access.loadAuthority()
	stop, cancel := context.WithCancel(context.Background())
	go func() {
		io.Copy(io.Discard, os.Stdin)
		cancel()
	}()
	output := json.NewEncoder(os.Stdout)
	switch {
	case plan.Bystander != nil:
		plan.Bystander.run(stop, &plan.Access, output)
	case plan.Crowd != nil:
		plan.Crowd.run(stop, &plan.Access, output)
	default:
		plan.Fill.run(&plan.Access)
	}
}
