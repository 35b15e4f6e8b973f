//! The effects on a vector set. This is a stored format.
//!
//! The fields follow each other in the order of their declaration, little-endian. Each string of bytes but the last has a
//! u32 length. A shape is four u32: quantisation, M, dimensions, and the input dimensions of REDUCE or 0.

use crate::shape::{Quantization, Scale, Shape};
use capstan_hnsw::StoredLinks;
use std::ops::RangeInclusive;

pub(crate) const OPS: RangeInclusive<u8> = CREATE..=143;
const CREATE: u8 = 136;
const ADD: u8 = 137;
const SET_ATTRIBUTES: u8 = 138;
const REMOVE: u8 = 139;
const COPY_ELEMENT: u8 = 140;
const END_COPY: u8 = 141;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Change<'a> {
    /// Replaces the value with an empty set.
    Create {
        shape: Shape,
        matrix: &'a [u8],
    },
    /// Adds or updates an element. It has the shape and the client's FLOAT32 `input`, because a follower needs a VADD.
    Add {
        shape: Shape,
        links: StoredLinks<'a>,
        input: &'a [u8],
        name: &'a [u8],
    },
    SetAttributes {
        name: &'a [u8],
        attributes: &'a [u8],
    },
    Remove {
        name: &'a [u8],
    },
    /// An element as it is stored. Its links may name vectors that follow.
    CopyElement {
        scale: Scale,
        links: StoredLinks<'a>,
        vector: &'a [u8],
        name: &'a [u8],
        attributes: &'a [u8],
    },
    /// Follows the last part of a copy. The log may bring it to a copy of that copy, which is complete only if it has as
    /// many elements.
    EndCopy {
        element_count: u32,
    },
}

impl Shape {
    pub(crate) fn to_bytes(self) -> [[u8; 4]; 4] {
        [self.quantization as usize, self.m, self.dimensions, self.reduced_from.unwrap_or(0)]
            .map(|number| (number as u32).to_le_bytes())
    }

    fn take(rest: &mut &[u8]) -> Option<Self> {
        let shape = Self {
            quantization: *Quantization::ALL.get(take_number(rest)?)?,
            m: take_number(rest)?,
            dimensions: take_number(rest)?,
            reduced_from: Some(take_number(rest)?).filter(|dimensions| *dimensions > 0),
        };
        shape.is_valid().then_some(shape)
    }
}

fn take_number(rest: &mut &[u8]) -> Option<usize> {
    Some(u32::from_le_bytes(*rest.split_off(..4)?.first_chunk()?) as usize)
}

fn take_bytes<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    take_number(rest).and_then(|len| rest.split_off(..len))
}

impl<'a> Change<'a> {
    pub(crate) fn encode(self, out: &mut Vec<u8>) -> u8 {
        let mut write = |op, header: &[&[u8]], strings: &[&[u8]]| {
            header.iter().for_each(|field| out.extend_from_slice(field));
            for (position, string) in strings.iter().enumerate() {
                if position + 1 < strings.len() {
                    out.extend((string.len() as u32).to_le_bytes());
                }
                out.extend_from_slice(string);
            }
            op
        };
        match self {
            Self::Create { shape, matrix } => write(CREATE, &[shape.to_bytes().as_flattened()], &[matrix]),
            Self::Add { shape, links, input, name } => {
                write(ADD, &[shape.to_bytes().as_flattened(), links.bytes()], &[input, name])
            }
            Self::SetAttributes { name, attributes } => write(SET_ATTRIBUTES, &[], &[name, attributes]),
            Self::Remove { name } => write(REMOVE, &[], &[name]),
            Self::CopyElement { scale, links, vector, name, attributes } => write(
                COPY_ELEMENT,
                &[&scale.to_bits().to_le_bytes(), links.bytes()],
                &[vector, name, attributes],
            ),
            Self::EndCopy { element_count } => write(END_COPY, &[&element_count.to_le_bytes()], &[]),
        }
    }

    pub(crate) fn decode(op: u8, mut bytes: &'a [u8]) -> Option<Self> {
        let rest = &mut bytes;
        Some(match op {
            CREATE => Self::Create {
                shape: Shape::take(rest).filter(|shape| shape.matrix_bytes() == rest.len())?,
                matrix: rest,
            },
            ADD => {
                let (shape, links) = (Shape::take(rest)?, StoredLinks::take(rest)?);
                let input = take_bytes(rest)
                    .filter(|input| input.len() == shape.input_dimensions() * size_of::<f32>())?;
                Self::Add { shape, links, input, name: rest }
            }
            SET_ATTRIBUTES => Self::SetAttributes { name: take_bytes(rest)?, attributes: rest },
            REMOVE => Self::Remove { name: rest },
            COPY_ELEMENT => Self::CopyElement {
                scale: Scale::from_bits(u64::from_le_bytes(*rest.split_off(..8)?.first_chunk()?)),
                links: StoredLinks::take(rest)?,
                vector: take_bytes(rest)?,
                name: take_bytes(rest)?,
                attributes: rest,
            },
            END_COPY => Self::EndCopy { element_count: u32::from_le_bytes(bytes.try_into().ok()?) },
            _ => return None,
        })
    }
}
