package usagereport

import (
	"maps"
	"slices"
	"strconv"
	"strings"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

const maxGPUHourPrice = 1e9

// Prices maps a lowercase GPU model to the price of one GPU hour. The empty key has the price of
// all other models.
type Prices map[string]float64

func parseGPUPrices(values []string) (Prices, error) {
	prices := Prices{}
	for _, text := range values {
		at := strings.LastIndexByte(text, '=')
		model := strings.ToLower(text[:max(at, 0)])
		price, err := strconv.ParseFloat(text[at+1:], 64)
		if inRange := price >= 0 && price <= maxGPUHourPrice; err != nil || !inRange || at == 0 {
			return nil, invalidf("invalid price %s", fault.Quoted(text)).Hint("use a model and a number without a currency, such as H100-80GB=2.50").At("--price", 0)
		}
		if _, repeated := prices[model]; repeated {
			return nil, invalidf("%s repeats an earlier price", fault.Quoted(text)).Hint("give each model one price").At("--price", 0)
		}
		prices[model] = max(price, 0) // replaces -0
	}
	return prices, nil
}

func (p Prices) lookup(model string) (price float64, ok bool) {
	if price, ok = p[strings.ToLower(model)]; !ok {
		price, ok = p[""]
	}
	return price, ok
}

// CheckComplete returns an error if prices are given but a model in days has none. A partial cost
// would look like a complete one.
func (p Prices) CheckComplete(days []*pb.UsageDay) error {
	if len(p) == 0 {
		return nil
	}
	missing := slices.DeleteFunc(usedGPUModels(days), func(model string) bool { _, ok := p.lookup(model); return ok })
	switch {
	case len(missing) == 0:
		return nil
	case missing[0] == "":
		return invalidf("the report includes GPU hours whose model was not recorded, and they have no price").
			Hint("add a price without a model, such as --price 2.50, or select a later period").At("--price", 0)
	}
	return invalidf("there is no price for %s", strings.Join(missing, ", ")).
		Hint("add --price MODEL=PRICE for each model, or --price PRICE for all other models").At("--price", 0)
}

// UnusedModels returns the sorted models that have a price but do not occur in days.
func (p Prices) UnusedModels(days []*pb.UsageDay) []string {
	unused := maps.Clone(p)
	delete(unused, "")
	for _, model := range usedGPUModels(days) {
		delete(unused, strings.ToLower(model))
	}
	return slices.Sorted(maps.Keys(unused))
}

// usedGPUModels returns the sorted GPU models in days.
func usedGPUModels(days []*pb.UsageDay) []string {
	models := map[string]bool{}
	for _, d := range days {
		for _, m := range d.GpuModels {
			models[m.Model] = true
		}
	}
	return slices.Sorted(maps.Keys(models))
}
