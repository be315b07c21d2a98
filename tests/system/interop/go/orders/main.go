// A test for `nebula test`: it publishes three orders, and fails if one is stored twice.
// The argument "idempotent" corrects its bug.
package main

import (
	"context"
	"log"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

func main() {
	options := []kgo.Opt{
		kgo.SeedBrokers(strings.Split(os.Getenv("KAFKA_BOOTSTRAP_SERVERS"), ",")...),
		kgo.AllowAutoTopicCreation(),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.MetadataMinAge(100 * time.Millisecond),
	}
	if os.Args[1] != "idempotent" {
		options = append(options, kgo.DisableIdempotentWrite())
	}
	client, err := kgo.NewClient(options...)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	for number := range int64(3) {
		order := &kgo.Record{Topic: "orders", Value: []byte{byte('1' + number)}}
		if err := client.ProduceSync(context.Background(), order).FirstErr(); err != nil {
			log.Fatal(err)
		}
		if order.Offset != number {
			log.Fatal("an order is stored twice")
		}
	}
}
