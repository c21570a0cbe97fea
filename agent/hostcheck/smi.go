package hostcheck

import (
	"encoding/xml"
	"slices"
	"strconv"
	"strings"

	"llmos/proto/util/humanize"
)

// SMIReport is the parsed output of "nvidia-smi -q -x". It lists the GPUs that the driver has
// initialized.
type SMIReport struct {
	GPUs []SMIGPU `xml:"gpu"`
}

// SMIGPU is one GPU in an SMIReport. String fields hold the values as nvidia-smi prints them.
type SMIGPU struct {
	Address     string `xml:"id,attr"` // for example, 00000000:19:00.0
	Name        string `xml:"product_name"`
	Persistence string `xml:"persistence_mode"`
	ComputeMode string `xml:"compute_mode"`
	MIG         string `xml:"mig_mode>current_mig"`
	Slices      []struct {
		Index string `xml:"index"`
	} `xml:"mig_devices>mig_device"`
	Fabric       string                  `xml:"fabric>state"`
	FabricStatus string                  `xml:"fabric>status"`
	Volatile     uncorrectableErrorCount `xml:"ecc_errors>volatile"` // since the driver was loaded
	Pending      string                  `xml:"remapped_rows>remapped_row_pending"`
	Failed       string                  `xml:"remapped_rows>remapped_row_failure"`
	Retirement   string                  `xml:"retired_pages>pending_retirement"` // GPUs before Ampere retire pages instead of remapping rows
}

// uncorrectableErrorCount is the total number of uncorrectable ECC errors. The XML element names
// differ between driver versions.
type uncorrectableErrorCount int64

// UnmarshalXML sums the child elements whose names contain "uncorrectable".
func (u *uncorrectableErrorCount) UnmarshalXML(d *xml.Decoder, start xml.StartElement) error {
	var all struct {
		Counts []struct {
			XMLName xml.Name
			Text    string `xml:",chardata"`
		} `xml:",any"`
	}
	if err := d.DecodeElement(&all, &start); err != nil {
		return err
	}
	for _, c := range all.Counts {
		if n, err := strconv.ParseInt(strings.TrimSpace(c.Text), 10, 64); err == nil && n > 0 && strings.Contains(c.XMLName.Local, "uncorrectable") {
			*u += uncorrectableErrorCount(n)
		}
	}
	return nil
}

// modelListSuffix returns the distinct GPU models in parentheses, with a leading space, or "" if
// the models are unknown.
func (s *SMIReport) modelListSuffix() string {
	var names []string
	if s != nil {
		for _, g := range s.GPUs {
			if name := strings.TrimPrefix(g.Name, "NVIDIA "); name != "" && !slices.Contains(names, name) {
				names = append(names, name)
			}
		}
	}
	if len(names) == 0 {
		return ""
	}
	return " (" + humanize.JoinWithAnd(names) + ")"
}

// fabricCompleted is the fabric state of a GPU whose initialization has ended, with any status.
const fabricCompleted = "Completed"

// fabricProblems counts the GPUs that have not joined their NVLink fabric yet and the GPUs that
// failed to join. It also returns the distinct statuses of the failed GPUs.
func (s *SMIReport) fabricProblems() (pending, failed int, statuses []string) {
	if s == nil {
		return 0, 0, nil
	}
	for _, g := range s.GPUs {
		switch {
		case g.Fabric == "" || g.Fabric == "N/A":
		case g.Fabric != fabricCompleted:
			pending++
		case !slices.Contains([]string{"", "N/A", "Success", "NVML_SUCCESS"}, g.FabricStatus):
			failed++
			if !slices.Contains(statuses, g.FabricStatus) {
				statuses = append(statuses, g.FabricStatus)
			}
		}
	}
	return pending, failed, statuses
}

// parseSMI parses the output of nvidia-smi. The result is nil if text is empty or malformed.
func parseSMI(text []byte) *SMIReport {
	var s SMIReport
	if len(text) == 0 || xml.Unmarshal(text, &s) != nil {
		return nil
	}
	return &s
}
