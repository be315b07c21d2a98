// Producers and workers of a NATS JetStream work queue with three replicas.
package main

import (
	"cmp"
	"context"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const workers = "workers"

func connectNats(plan Plan) jetstream.JetStream {
	connection, err := nats.Connect(plan.Brokers)
	check(err)
	client, err := jetstream.New(connection, jetstream.WithPublishAsyncMaxPending(1<<20))
	check(err)
	return client
}

func createQueue(plan Plan) {
	config := jetstream.StreamConfig{Name: plan.Topic, Replicas: 3, Retention: jetstream.WorkQueuePolicy}
	stream, err := connectNats(plan).CreateStream(context.Background(), config)
	check(err)
	_, err = stream.CreateConsumer(context.Background(), jetstream.ConsumerConfig{Durable: workers, AckPolicy: jetstream.AckExplicitPolicy})
	check(err)
}

// Unlike a member of a share group, a worker does not wait until its acknowledgement is stored.
func consumeNats(plan Plan, _ string, results *Results, onAssigned func()) {
	consumer, err := connectNats(plan).Consumer(context.Background(), plan.Topic, workers)
	check(err)
	_, err = consumer.Consume(func(message jetstream.Msg) {
		results.consumed(message.Data())
		check(message.Ack())
	}, jetstream.PullMaxMessages(cmp.Or(plan.Prefetch, 500)))
	check(err)
	onAssigned()
}

func produceNats(plan Plan, _ int, start time.Time, results *Results) {
	client, pending := connectNats(plan), make(chan jetstream.PubAckFuture, 10_000)
	go func() {
		defer close(pending)
		schedule(plan, start, results, func(value []byte) {
			future, err := client.PublishAsync(plan.Topic, value)
			check(err)
			pending <- future
		})
	}()
	for future := range pending {
		select {
		case <-future.Ok():
			results.acked(future.Msg().Data, nil)
		case err := <-future.Err():
			results.acked(future.Msg().Data, err)
		}
	}
}
