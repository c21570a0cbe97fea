package nvidia

import (
	"fmt"
	"strings"

	"llmos/proto/util/lazyregexp"
)

// marketedSizesGB lists the advertised GPU memory sizes. NVML reports slightly less, because ECC
// and firmware reserve some memory.
var marketedSizesGB = []int64{2, 3, 4, 6, 8, 10, 11, 12, 16, 20, 24, 32, 40, 48, 64, 80, 94, 96, 128, 141, 144, 180, 192, 288}

// modelNoisePattern matches the parts of a vendor's product name that are dropped from the model
// name: brand, form factor, memory type and memory size.
var modelNoisePattern = lazyregexp.New(`(?i)^(nvidia|tesla|geforce|graphics|sxm[0-9]*|pcie?|nvl|hbm[0-9]*e?|[0-9]+gb|)$`)

// normalizeModelName returns the model name used in job files, such as "H100-80GB", for a vendor
// name such as "NVIDIA H100 80GB HBM3" and a memory size in bytes.
func normalizeModelName(name string, memoryBytes int64) string {
	var parts []string
	for _, part := range strings.FieldsFunc(name, func(r rune) bool { return r == ' ' || r == '-' || r == '_' }) {
		if !modelNoisePattern().MatchString(part) {
			parts = append(parts, part)
		}
	}
	if len(parts) == 0 {
		parts = []string{"GPU"}
	}
	model := strings.Join(parts, "-")
	if memoryBytes <= 0 {
		return model
	}
	return fmt.Sprintf("%s-%dGB", model, marketedSizeGB(memoryBytes))
}

func marketedSizeGB(memoryBytes int64) int64 {
	for _, gb := range marketedSizesGB {
		if memoryBytes <= gb<<30 {
			return gb
		}
	}
	return (memoryBytes + 1<<30 - 1) >> 30
}
