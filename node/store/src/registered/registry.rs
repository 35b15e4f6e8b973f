//! The list of all registered data types. To add a type, add its crate to this crate's dependencies, and a line
//! here.

use crate::codec;
use crate::object::Kind;
use capstan_node_datatype::Descriptor;

/// The registered types, in the order of their numbers.
pub const TYPES: &[&Descriptor] = &[
    &capstan_type_array::ARRAY,
    &capstan_type_json::JSON,
    &capstan_type_filters::BLOOM,
    &capstan_type_filters::CUCKOO,
    &capstan_type_sketches::COUNT_MIN,
    &capstan_type_sketches::TOP_K,
    &capstan_type_sketches::T_DIGEST,
    &capstan_type_vector_set::VECTOR_SET,
    &capstan_type_suggestions::SUGGESTIONS,
    &capstan_type_time_series::TIME_SERIES,
];

/// The number of the first registered type.
const FIRST_NUMBER: usize = Kind::Registered as usize;

/// The type of each op code. The build fails if two types claim a number or an op code.
static BY_OP: [Option<&Descriptor>; 256] = {
    let (mut by_op, mut index) = ([None; 256], 0);
    while index < TYPES.len() {
        let data_type = TYPES[index];
        assert!(data_type.number as usize == FIRST_NUMBER + index, "a type is found by its number");
        let mut op = *data_type.ops.start() as usize;
        while op <= *data_type.ops.end() as usize {
            assert!(by_op[op].is_none() && !codec::is_built_in(op as u8), "an op code has two meanings");
            by_op[op] = Some(data_type);
            op += 1;
        }
        index += 1;
    }
    by_op
};

/// Returns the type with this number.
#[inline]
#[must_use]
pub fn by_number(number: u8) -> Option<&'static Descriptor> {
    TYPES.get(usize::from(number).checked_sub(FIRST_NUMBER)?).copied()
}

/// Returns the type whose effects have the op code `op`.
#[inline]
pub(crate) fn by_op(op: u8) -> Option<&'static Descriptor> {
    BY_OP[usize::from(op)]
}
