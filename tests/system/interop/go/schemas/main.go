// Writes and reads Avro with franz-go's registry package, for tests/schemas/test_outside_serializers.py, which says what the lines of its input
// mean. Arguments: servers, URLs of the registry, topic.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"

	"github.com/hamba/avro/v2"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sr"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func parse(text string) avro.Schema {
	return must(avro.ParseWithCache(text, "", &avro.SchemaCache{}))
}

func main() {
	ctx, topic, header := context.Background(), os.Args[3], &sr.ConfluentHeader{}
	kafka := must(kgo.NewClient(
		kgo.SeedBrokers(strings.Split(os.Args[1], ",")...), kgo.ConsumeTopics(topic), kgo.DefaultProduceTopic(topic),
	))
	defer kafka.Close()
	registry := must(sr.NewClient(sr.URLs(strings.Split(os.Args[2], ",")...)))
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.SplitN(lines.Text(), " ", 3)
		number, schema := must(strconv.Atoi(words[1])), parse(words[2])
		if words[0] == "write" {
			made, err := registry.CreateSchema(ctx, topic+"-value", sr.Schema{Schema: words[2]})
			if refused := new(sr.ResponseError); errors.As(err, &refused) {
				fmt.Println("refused", refused.StatusCode)
				continue
			}
			value := must(header.AppendEncode(nil, must(made, err).ID, nil))
			value = append(value, must(avro.Marshal(schema, map[string]any{"id": number, "note": "new"}))...)
			must(kafka.ProduceSync(ctx, &kgo.Record{Value: value}).First())
			fmt.Println("written")
			continue
		}
		var read []string
		for len(read) < number {
			for _, record := range kafka.PollFetches(ctx).Records() {
				id, payload, err := header.DecodeID(record.Value)
				writer := parse(must(registry.SchemaByID(ctx, must(id, err))).Schema)
				var order map[string]any
				must(0, avro.Unmarshal(must(avro.NewSchemaCompatibility().Resolve(schema, writer)), payload, &order))
				read = append(read, fmt.Sprint(order["id"], ":", order["note"]))
			}
		}
		fmt.Println(strings.Join(read, " "))
	}
}
