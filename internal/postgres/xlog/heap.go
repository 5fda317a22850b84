package xlog

import "slices"

// The records of heapam_xlog.h.
const (
	rmHeap2 = 9

	heapKindMask, heapInitPage                        = 0x70, 0x80
	heapInsert, heapDelete, heapUpdate, heapHOTUpdate = 0x00, 0x10, 0x20, 0x40
	heapMultiInsert                                   = 0x50 // of rmHeap2

	// tupleHeader is the fixed part of a row's header. Its last byte is the offset of the columns.
	tupleHeader = 23
)

// RowOp is what a record does to a row.
type RowOp byte

// NoRowOp stands for every other record.
const (
	NoRowOp RowOp = iota
	RowInsert
	RowDelete
	RowUpdate
	RowOverwrite // in place, without a new version
)

// A Page is a block of a relation's main fork.
type Page struct {
	Relation
	Block uint32
}

// A Place is where a version of a row is.
type Place struct {
	Page
	Item uint16
}

// A Contents is a record, taken apart for a reader of tables. It is valid as long as the record.
type Contents struct {
	Op RowOp
	// Old is the version that a deletion or an update ends. New is the one that an insertion or an update adds.
	Old, New Place

	kind   byte
	blocks []blockContents
	main   cursor
}

type blockContents struct {
	blockReference
	stored, data cursor
}

// Read takes r apart. It reuses the memory of c.
func (c *Contents) Read(r Record) error {
	*c = Contents{kind: r.Kind(), blocks: c.blocks[:0]}
	rest, main, err := r.headers(func(b blockReference) { c.blocks = append(c.blocks, blockContents{blockReference: b}) })
	if err != nil {
		return err
	}
	for i, b := range c.blocks {
		c.blocks[i].stored, _ = rest.take(uint64(b.image.length))
		c.blocks[i].data, _ = rest.take(uint64(b.dataLength))
	}
	c.main = rest[:min(main, len(rest))]
	if len(c.blocks) > 0 && c.blocks[0].id == 0 {
		c.readPlaces(r.Manager())
	}
	return nil
}

func (c *Contents) readPlaces(manager byte) {
	const undoesInsert, movesToPartition = 0x08, 0x10 // flags of a deletion
	page, main := c.blocks[0].page(), c.main
	c.Old.Page, c.New.Page = page, page
	switch kind := c.kind & heapKindMask; {
	case manager == rmHeap2 && kind == heapMultiInsert:
		c.Op = RowInsert
	case manager != rmHeap:
	case kind == heapInsert:
		c.Op, c.New.Item = RowInsert, main.uint16()
	case kind == heapInPlace:
		c.Op, c.New.Item = RowOverwrite, main.uint16()
	case kind == heapDelete && len(main) >= 8 && main[7]&undoesInsert == 0:
		c.Op, c.Old.Item = RowDelete, order.Uint16(main[4:])
		if main[7]&movesToPartition != 0 {
			c.Op = RowUpdate
		}
	case (kind == heapUpdate || kind == heapHOTUpdate) && len(main) >= 14:
		c.Op, c.Old.Item, c.New.Item = RowUpdate, order.Uint16(main[4:]), order.Uint16(main[12:])
		if len(c.blocks) > 1 && c.blocks[1].id == 1 && c.blocks[1].mainFork {
			c.Old.Page = c.blocks[1].page()
		}
	}
}

// EachNew visits the row versions that the record adds. COPY adds many in one record.
func (c *Contents) EachNew(visit func(Place)) {
	if c.Op == RowInsert && c.New.Item == 0 {
		c.eachItem(func(item uint16) { visit(Place{c.New.Page, item}) })
	} else if c.Op != RowOverwrite && c.New.Item != 0 {
		visit(c.New)
	}
}

func (b blockReference) page() Page { return Page{b.Relation, b.block} }

// Rows has the columns of the row versions on some pages, as far as the WAL has shown them. After a
// checkpoint, the first record that changes a page has an image of it.
type Rows map[Page]map[uint16][]byte

// At returns nil for a version that is unknown.
func (rows Rows) At(p Place) []byte { return rows[p.Page][p.Item] }

// Apply follows a record on the pages of the wanted relations. It calls added with each version that it learns.
func (rows Rows) Apply(c *Contents, wanted func(Relation) bool, added func(Relation, []byte)) {
	set := func(p Place, columns []byte) {
		if rows[p.Page] == nil {
			rows[p.Page] = map[uint16][]byte{}
		}
		rows[p.Page][p.Item] = columns
		added(p.Relation, columns)
	}
	for _, b := range c.blocks {
		if b.image.length > 0 && b.mainFork && wanted(b.Relation) {
			delete(rows, b.page())
			itemsOf(b.image.page(b.stored), func(item uint16, columns []byte) { set(Place{b.page(), item}, columns) })
		}
	}
	if c.Op == NoRowOp || c.Op == RowDelete || !wanted(c.New.Relation) || c.blocks[0].image.length > 0 {
		return
	}
	switch data := c.blocks[0].data; {
	case c.Op == RowOverwrite:
		set(c.New, slices.Clone(data))
	case c.Op == RowInsert && c.New.Item == 0:
		c.eachInserted(func(item uint16, columns []byte) { set(Place{c.New.Page, item}, columns) })
	case c.Op == RowInsert:
		set(c.New, slices.Clone(columnsOf(data)))
	case c.New.Item != 0:
		set(c.New, c.updated(rows.At(c.Old)))
	}
}

// itemsOf visits the row versions on a page (bufpage.h).
func itemsOf(page []byte, visit func(item uint16, columns []byte)) {
	const pageHeader, normal = 24, 1
	if len(page) != PageSize {
		return
	}
	end := min(int(order.Uint16(page[12:])), PageSize)
	for at := pageHeader; at+4 <= end; at += 4 {
		pointer := order.Uint32(page[at:])
		offset, length := int(pointer&0x7FFF), int(pointer>>17)
		if pointer>>15&3 != normal || length < tupleHeader || offset+length > PageSize {
			continue
		}
		if tuple := page[offset : offset+length]; int(tuple[tupleHeader-1]) <= length {
			visit(uint16((at-pageHeader)/4+1), tuple[tuple[tupleHeader-1]:])
		}
	}
}

// columnsOf reads an xl_heap_header, and skips the bitmap of nulls behind it.
func columnsOf(data cursor) []byte {
	header, ok := data.take(5)
	if !ok || header[4] < tupleHeader {
		return nil
	}
	data.skip(uint32(header[4] - tupleHeader))
	return data
}

// eachItem reads the main data of an xl_heap_multi_insert.
func (c *Contents) eachItem(visit func(item uint16)) {
	main := c.main
	main.skip(2)
	for i := range main.uint16() {
		if c.kind&heapInitPage != 0 {
			visit(i + 1)
		} else {
			visit(main.uint16())
		}
	}
}

// eachInserted reads the rows of an xl_heap_multi_insert.
func (c *Contents) eachInserted(visit func(item uint16, columns []byte)) {
	data := c.blocks[0].data
	c.eachItem(func(item uint16) {
		length := uint64(data.uint16()) + 5
		if tuple, ok := data.take(length); ok {
			data.skip(uint32(length % 2))
			visit(item, slices.Clone(columnsOf(tuple)))
		}
	})
}

// updated returns the new version of an update, whose record leaves out the ends that it shares with
// the old one. It returns nil if it needs that and lacks it.
func (c *Contents) updated(old []byte) []byte {
	const sharesPrefix, sharesSuffix = 0x20, 0x40
	data, flags := c.blocks[0].data, c.main[7]
	var prefix, suffix int
	if flags&sharesPrefix != 0 {
		prefix = int(data.uint16())
	}
	if flags&sharesSuffix != 0 {
		suffix = int(data.uint16())
	}
	if max(prefix, suffix) > len(old) {
		return nil
	}
	return slices.Concat(old[:prefix], columnsOf(data), old[len(old)-suffix:])
}
