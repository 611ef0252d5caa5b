//! The parts of a statement that keep `DISTANCE()` from being answered by an index.

/// The part that a refusal names. Its text continues "DISTANCE() is not supported".
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Unsupported {
    /// The text is no `SELECT`, begins with `WITH` or a parenthesis, or has several statements.
    #[error("in a statement that is not one plain SELECT")]
    Statement,
    /// The text is too long to be read.
    #[error("in a statement of more than 1 MiB")]
    Length,
    /// Servers may read the text in different ways.
    #[error("with an executable comment or the hint SET_VAR")]
    Comment,
    /// A token fits no clause.
    #[error("in a statement with unknown syntax")]
    Syntax,
    /// `DISTINCT`.
    #[error("with DISTINCT")]
    Distinct,
    /// An aggregate function.
    #[error("with an aggregate function")]
    Aggregate,
    /// `GROUP BY` or `HAVING`.
    #[error("with GROUP BY or HAVING")]
    Grouping,
    /// A value that depends on the other rows of the result.
    #[error("with a window function or ROWNUM")]
    Window,
    /// `SQL_CALC_FOUND_ROWS`.
    #[error("with SQL_CALC_FOUND_ROWS")]
    FoundRows,
    /// A subquery or a derived table.
    #[error("with a subquery")]
    Subquery,
    /// A set operation.
    #[error("with UNION, INTERSECT or EXCEPT")]
    Union,
    /// `INTO`.
    #[error("with INTO")]
    Into,
    /// A locking read, or `FOR SYSTEM_TIME`.
    #[error("with a FOR or LOCK clause, such as FOR UPDATE")]
    Lock,
    /// The statement reads no table.
    #[error("without FROM")]
    NoTable,
    /// The statement reads several tables.
    #[error("with a JOIN or a second table")]
    Join,
    /// An option of the table.
    #[error("with an index hint or PARTITION")]
    IndexHint,
    /// The condition has a call.
    #[error("in the WHERE condition")]
    DistanceInCondition,
    /// The condition would give another result each time that it is evaluated.
    #[error("with a random function in the WHERE condition")]
    RandomCondition,
    /// The statement has no order.
    #[error("without ORDER BY")]
    NoOrder,
    /// The first sort key is another column or expression.
    #[error("with ORDER BY anything but the call, its alias or its position")]
    SortKey,
    /// The position after `ORDER BY` is not known to be that of a call.
    #[error("with an ORDER BY position that follows a * or is not the call alone")]
    Position,
    /// The farthest rows come first.
    #[error("with DESC")]
    Descending,
    /// The index breaks ties by itself, so a second key would not choose among them.
    #[error("with a second sort key in ORDER BY")]
    SecondSortKey,
    /// The statement wants all rows.
    #[error("without LIMIT")]
    NoLimit,
    /// The number of rows is unknown, as `WITH TIES`.
    #[error("with a LIMIT or FETCH that is no fixed number of rows")]
    Limit,
    /// The call has an expression, or a column of another table.
    #[error("with arguments other than a column of the table and constants")]
    Arguments,
    /// The scan takes the call for one on geometries.
    #[error("without a constant metric as its third argument")]
    Metric,
    /// A call in the select list differs from the sort key.
    #[error("with calls whose arguments differ")]
    DifferentCalls,
    /// The statement calls a function that may write.
    #[error("beside a stored function")]
    StoredFunction,
    /// Parts of the statement cannot run ahead of it.
    #[error("beside an assignment or a function that uses the session's state")]
    SessionState,
    /// The statement has the right shape, but its column has no index.
    #[error("for a table or column that runtime_vector_columns lacks")]
    Unindexed,
}
